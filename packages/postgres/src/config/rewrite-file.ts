// Atomic replacement of a file that belongs to the user, such as the configuration of an adopted server.

import { dirname } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { exceedsPostgresRights, replaceFile } from '@understudy/os';
import { realpath, stat } from '@understudy/os/fs';

/**
 * Replaces the text of an existing file, keeping its owner and mode. A reader sees either the old or the new text, even
 * after a crash.
 */
export async function rewriteFileAtomically(linkOrPath: string, text: string | Buffer): Promise<void> {
  // If the path is a symbolic link, keep the link and replace the file that it points to.
  const path = await realpath(linkOrPath);
  await requireAccountDirectory(path);
  const { uid, gid, mode } = await stat(path);
  await replaceFile(path, text, { mode: mode & 0o7777, owner: process.geteuid?.() === 0 ? { uid, gid } : null });
}

/** Throws `adoption-failed` if a path that PostgreSQL's account has named would be written with root's rights. */
export async function requireAccountDirectory(path: string): Promise<void> {
  if (await exceedsPostgresRights(dirname(path)))
    throw new UnderstudyError('adoption-failed', {
      why: `${path} must be edited, but its directory does not belong to PostgreSQL's account`,
    });
}
