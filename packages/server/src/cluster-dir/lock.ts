// A PID-file lock that gives one process exclusive use of a cluster directory. The file records the holder's PID and
// start time, so that a lock left by a dead process can be taken over safely.

import { linkSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { UnderstudyError } from '@understudy/core/cluster';

/** A held lock on a cluster directory. */
export interface DirectoryLock {
  release(): void;
}

const MAX_ATTEMPTS = 5;

/**
 * Takes the lock, or throws `already-running`. If the previous holder has exited without unlocking, the lock is taken
 * over.
 */
export function lockDirectory(path: string): DirectoryLock {
  const content = `${process.pid} ${readProcStat(process.pid)?.startTicks ?? ''}\n`;
  const tempPath = `${path}.${process.pid}`;
  writeFileSync(tempPath, content, { mode: 0o600 });
  try {
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
      // Create the lock file as a hard link to the temporary file. The link appears atomically with its content, so no
      // process ever reads an empty lock file.
      if (tryLink(tempPath, path) || takeOverStaleLock(path, tempPath))
        return { release: () => removeLockIfUnchanged(path, content) };
      const holder = findLockHolderPid(path);
      if (holder !== null) throw new UnderstudyError('already-running', { pid: holder });
    }
  } finally {
    rmSync(tempPath, { force: true });
  }
  throw new UnderstudyError('already-running', { pid: findLockHolderPid(path) ?? 0 });
}

/**
 * Takes over the lock of a dead holder, and returns true on success. Several processes may find the same stale lock, so
 * they must agree on one winner:
 *
 * 1. Each process tries to create a claim file named after the dead holder. Only one process can succeed.
 * 2. If the claim file exists and its creator has died as well, step 1 is repeated with a claim file named after that
 *    creator.
 * 3. The winner reads the lock file again, and replaces the file only if its content is unchanged. A change would mean
 *    that another process took over first.
 */
function takeOverStaleLock(path: string, tempPath: string): boolean {
  const staleContent = readOrNull(path);
  if (staleContent === null || parseLivePid(staleContent) !== null) return false;
  const claimPaths: string[] = [];
  for (let deadHolder = staleContent; claimPaths.length < MAX_ATTEMPTS; ) {
    const claimPath = `${path}.after.${deadHolder.trim().replace(/\D+/g, '-')}`;
    claimPaths.push(claimPath);
    if (tryLink(tempPath, claimPath))
      return replaceLockIfStaleAndRemoveClaims(path, staleContent, tempPath, claimPaths);
    const claimant = readOrNull(claimPath);
    if (claimant === null || parseLivePid(claimant) !== null) return false;
    deadHolder = claimant;
  }
  return false;
}

function replaceLockIfStaleAndRemoveClaims(
  path: string,
  staleContent: string,
  tempPath: string,
  claimPaths: readonly string[],
): boolean {
  const isStale = readOrNull(path) === staleContent;
  if (isStale) {
    const replacementPath = `${tempPath}.next`;
    linkSync(tempPath, replacementPath);
    renameSync(replacementPath, path);
  }
  for (const claimPath of isStale ? claimPaths : claimPaths.slice(-1)) rmSync(claimPath, { force: true });
  return isStale;
}

/**
 * Returns the PID of the live process that holds the lock, or null. The recorded start time guards against PID reuse.
 */
export function findLockHolderPid(path: string): number | null {
  return parseLivePid(readOrNull(path) ?? '');
}

function parseLivePid(text: string): number | null {
  const [pidText, recordedStartTicks] = text.trim().split(' ');
  const pid = Number(pidText);
  if (!Number.isInteger(pid) || pid <= 0 || !isProcessAlive(pid)) return null;
  const currentStartTicks = readProcStat(pid)?.startTicks;
  return recordedStartTicks && currentStartTicks && currentStartTicks !== recordedStartTicks ? null : pid;
}

/** Returns true if the process exists. A zombie counts as dead, because in a container it may never be reaped. */
export function isProcessAlive(pid: number): boolean {
  try {
    process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM';
  }
  return readProcStat(pid)?.state !== 'Z';
}

function tryLink(from: string, to: string): boolean {
  try {
    linkSync(from, to);
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
    return false;
  }
}

function removeLockIfUnchanged(path: string, content: string): void {
  if (readOrNull(path) === content) rmSync(path, { force: true });
}

function readOrNull(path: string): string | null {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return null;
  }
}

/**
 * Reads fields 3 (state) and 22 (start time in ticks) of /proc/PID/stat; see proc_pid_stat(5). Field 2, the command
 * name, may contain any character, so parsing starts after its closing parenthesis. Returns null if the file cannot be
 * read, as on systems without /proc.
 */
function readProcStat(pid: number): { state: string; startTicks: string } | null {
  const stat = readOrNull(`/proc/${pid}/stat`);
  if (stat === null) return null;
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return { state: fields[0]!, startTicks: fields[19]! };
}
