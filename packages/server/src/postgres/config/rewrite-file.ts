// Atomic replacement of a file that belongs to the user, such as the configuration of an adopted server.

import { randomBytes } from 'node:crypto';
import { open, realpath, rename, rm, stat } from 'node:fs/promises';
import { dirname } from 'node:path';
import { syncDirectory } from '../os/files.ts';

/**
 * Replaces the text of an existing file, keeping its owner and mode. A reader sees either the old or the new text, even
 * after a crash.
 */
export async function rewriteFileAtomically(linkOrPath: string, text: string): Promise<void> {
  // If the path is a symbolic link, keep the link and replace the file that it points to.
  const path = await realpath(linkOrPath);
  const { uid, gid, mode } = await stat(path);
  const tempPath = `${path}.${randomBytes(4).toString('hex')}.tmp`;
  try {
    const file = await open(tempPath, 'wx', 0o600);
    try {
      await file.writeFile(text);
      await file.chmod(mode & 0o7777);
      if (process.geteuid?.() === 0) await file.chown(uid, gid);
      await file.sync();
    } finally {
      await file.close();
    }
    await rename(tempPath, path);
  } catch (error) {
    await rm(tempPath, { force: true });
    throw error;
  }
  await syncDirectory(dirname(path));
}
