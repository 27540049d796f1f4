// Atomic replacement of a file that belongs to the user, such as the configuration of an adopted server.

import { realpath, stat } from 'node:fs/promises';
import { replaceFile } from '../../atomic-file.ts';

/**
 * Replaces the text of an existing file, keeping its owner and mode. A reader sees either the old or the new text, even
 * after a crash.
 */
export async function rewriteFileAtomically(linkOrPath: string, text: string): Promise<void> {
  // If the path is a symbolic link, keep the link and replace the file that it points to.
  const path = await realpath(linkOrPath);
  const { uid, gid, mode } = await stat(path);
  await replaceFile(path, text, { mode: mode & 0o7777, owner: process.geteuid?.() === 0 ? { uid, gid } : null });
}
