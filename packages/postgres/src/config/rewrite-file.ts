// Atomic replacement of a configuration file that the user may edit too.

import { dirname } from 'node:path';
import { exceedsPostgresRights, replaceFile } from '@understudy/os';
import { realpath, stat } from '@understudy/os/fs';

/**
 * Replaces the text of an existing file, keeping its owner and mode. A reader sees either the old or the new text, even
 * after a crash.
 */
export async function rewriteFileAtomically(linkOrPath: string, text: string | Buffer): Promise<void> {
  // If the path is a symbolic link, keep the link and replace the file that it points to.
  const path = await realpath(linkOrPath);
  // PostgreSQL's account can plant the link, so its target must not be written with root's rights.
  if (await exceedsPostgresRights(dirname(path)))
    throw Object.assign(new Error(`the directory of ${path} does not belong to PostgreSQL's account`), {
      code: 'EACCES',
    });
  const { uid, gid, mode } = await stat(path);
  await replaceFile(path, text, { mode: mode & 0o7777, owner: process.geteuid?.() === 0 ? { uid, gid } : null });
}
