// Opens, rotates and reads a server's log file.

import { basename, dirname } from 'node:path';
import type { PostgresLogFormat } from '@understudy/core/cluster';
import { chownToAccount, type OsAccount, readRangeAndClose } from '@understudy/os';
import { copyFile, type FileHandle, lstat, open, rm, stat, symlink, truncate } from '@understudy/os/fs';

/** The size at which the log is rotated. One rotated file is kept. */
const LOG_LIMIT_BYTES: number = 16 * 1024 * 1024;

/**
 * Opens the log for a postmaster. The log is a file rather than a pipe to the agent, because PostgreSQL must keep
 * running when the agent is dead, and must not block in write(2) when the agent is suspended. Append mode lets
 * rotateLog truncate the file while the server runs.
 */
export async function openPostmasterLog(account: OsAccount | null, path: string): Promise<FileHandle> {
  if ((await lstat(path).catch(() => null))?.isSymbolicLink()) await rm(path);
  const file = await open(path, 'a', 0o600);
  await chownToAccount(account, path);
  return file;
}

/** Returns the file that PostgreSQL writes this format to, beside the text log (logfile_getname in syslogger.c). */
export function logFileInFormat(textLog: string, format: PostgresLogFormat): string {
  return textLog.replace(/\.log$/, { stderr: '.log', jsonlog: '.json', csvlog: '.csv' }[format]);
}

/**
 * Returns the postmaster's options for a log format. The other formats need the logging collector, which then also
 * takes over the text log. It appends to the same file and leaves the rotation to the agent. On the command line, no
 * ALTER SYSTEM can move the log to where the agent does not read it.
 */
export function buildLogCollectorArgs(textLog: string, format: PostgresLogFormat): readonly string[] {
  if (format === 'stderr') return [];
  const settings = [
    `log_directory=${dirname(textLog)}`,
    `log_filename=${basename(textLog)}`,
    'log_rotation_age=0',
    'log_rotation_size=0',
  ];
  return settings.flatMap(setting => ['-c', setting]);
}

/**
 * Keeps a deleted or renamed log reachable, since the server goes on writing to the old file. On Linux, a missing
 * `path` becomes a symbolic link to the postmaster's stderr (/proc/PID/fd/2). Through the link, the old file is still
 * read and rotated, and cannot fill the disk unnoticed.
 */
export async function relinkDeletedLog(path: string, postmasterPid: number): Promise<void> {
  if ((await lstat(path).catch(() => null)) !== null) return;
  const output = `/proc/${postmasterPid}/fd/2`;
  if ((await stat(output).catch(() => null)) !== null) await symlink(output, path);
}

/** If the log exceeds the limit, copies it to `.1` and truncates it. Call this periodically. */
export async function rotateLog(path: string, limitBytes: number = LOG_LIMIT_BYTES): Promise<void> {
  if ((await readLogSize(path)) <= limitBytes) return;
  await copyFile(path, `${path}.1`);
  await truncate(path, 0);
}

export async function readLogSize(path: string): Promise<number> {
  return (await stat(path).catch(() => null))?.size ?? 0;
}

/** Returns at most the last 4 KiB of what was logged from `offset` on. */
export async function readLogTail(path: string, offset: number): Promise<string> {
  const size = await readLogSize(path);
  const from = Math.max(size - 4096, offset > size ? 0 : offset);
  const file = await open(path, 'r').catch(() => null);
  if (!file) return '';
  return (await readRangeAndClose(file, from, size - from)).toString('utf8').trim();
}

/** The maximum that is read from a log at once. Older text is skipped. */
const READ_LIMIT_BYTES = 256 * 1024;

/**
 * Returns the text logged from `offset` on, and the offset for the next call. With a null offset, returns no text and
 * the current end.
 */
export async function readLogFromOffset(
  path: string,
  offset: number | null,
): Promise<{ readonly text: string; readonly endOffset: number }> {
  const size = await readLogSize(path);
  if (offset === null || size === offset) return { text: '', endOffset: size };
  // An offset beyond the end means that the log has been rotated.
  const from = Math.max(offset > size ? 0 : offset, size - READ_LIMIT_BYTES);
  const file = await open(path, 'r').catch(() => null);
  if (!file) return { text: '', endOffset: size };
  const bytes = await readRangeAndClose(file, from, size - from);
  return { text: bytes.toString('utf8'), endOffset: from + bytes.length };
}
