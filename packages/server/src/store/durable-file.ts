// Crash-safe replacement of small files, such as the cluster state and the file that holds a member's election term.

import { closeSync, fsyncSync, openSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { open, rename, rm, writeFile } from 'node:fs/promises';
import { dirname } from 'node:path';

/**
 * Replaces a file atomically, so that a crash leaves either the old or the new content. Writes a temporary file, fsyncs
 * it, renames it, and fsyncs the directory. This blocks the process, so one that reports health must use
 * `writeFileDurablyAsync`.
 */
export function writeFileDurably(path: string, content: string, mode = 0o600): void {
  const tempPath = `${path}.new`;
  try {
    writeTempFile(tempPath, content, mode);
    renameSync(tempPath, path);
  } catch (error) {
    rmSync(tempPath, { force: true, recursive: true });
    throw error;
  }
  const directory = openSync(dirname(path), 'r');
  try {
    fsyncSync(directory);
  } finally {
    closeSync(directory);
  }
}

/** Like `writeFileDurably`, without blocking. Calls for one path must not overlap. */
export async function writeFileDurablyAsync(path: string, content: string): Promise<void> {
  const tempPath = `${path}.new`;
  const removeTempFile = (): Promise<void> => rm(tempPath, { force: true, recursive: true });
  try {
    await removeTempFile();
    await writeFile(tempPath, content, { flag: 'wx', mode: 0o600, flush: true });
    await rename(tempPath, path);
  } catch (error) {
    await removeTempFile();
    throw error;
  }
  const directory = await open(dirname(path), 'r');
  await directory.sync().finally(() => directory.close());
}

/**
 * Creates the file with O_EXCL, which does not follow symbolic links. PostgreSQL's system account may be able to write
 * to the directory, and could otherwise redirect this write to another file with a link.
 */
function writeTempFile(tempPath: string, content: string, mode: number): void {
  rmSync(tempPath, { force: true, recursive: true });
  const fd = openSync(tempPath, 'wx', mode);
  try {
    // `writeFileSync` writes everything or throws. A single `writeSync` could write only part of the data on a full
    // disk, without failing.
    writeFileSync(fd, content);
    fsyncSync(fd);
  } finally {
    closeSync(fd);
  }
}
