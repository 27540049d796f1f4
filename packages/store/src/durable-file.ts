// Crash-safe replacement of small files, such as the cluster state and the file that holds a member's election term.

import { replaceFile } from '@understudy/os';
import { rm } from '@understudy/os/fs';

/** Returns the file that a crash during {@link writeFileDurably} can leave behind. */
export const getTemporaryPath = (path: string): string => `${path}.new`;

/**
 * Replaces a file atomically and durably. The temporary file has a fixed name, so crashes leave at most one behind.
 * Calls for one path must therefore not overlap. The default mode is 0600.
 */
export async function writeFileDurably(path: string, content: string, mode?: number): Promise<void> {
  const tempPath = getTemporaryPath(path);
  await rm(tempPath, { force: true, recursive: true });
  await replaceFile(path, content, { mode, tempPath });
}
