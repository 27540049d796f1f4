// A PID-file lock that gives one process exclusive use of a cluster directory. The file records the holder's PID and
// start time, so that a lock left by a dead process can be taken over safely.

import { UnderstudyError } from '@understudy/core/cluster';
import { isPidInUse, nullIfThrows } from '@understudy/os';
import { link, lstatSync, readFile, readFileSync, rename, rm, statSync, writeFile } from '@understudy/os/fs';

/** A held lock on a cluster directory. */
export interface DirectoryLock {
  release(): Promise<void>;
}

const MAX_ATTEMPTS = 5;
/** Gives concurrent calls in one process their own temporary files. */
let callCount = 0;

/**
 * Takes the lock, or throws `already-running`. If the previous holder has exited without unlocking, the lock is taken
 * over.
 */
export async function lockDirectory(path: string): Promise<DirectoryLock> {
  const content = `${process.pid} ${readProcStat(process.pid)?.startTicks ?? ''}\n`;
  const tempPath = `${path}.${process.pid}-${++callCount}`;
  await writeFile(tempPath, content, { mode: 0o600 });
  try {
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
      // Create the lock file as a hard link to the temporary file. The link appears atomically with its content, so no
      // process ever reads an empty lock file.
      if ((await tryLink(tempPath, path)) || (await takeOverStaleLock(path, tempPath)))
        return { release: () => removeLockIfUnchanged(path, content) };
      const holder = await readLockHolderPid(path);
      if (holder !== null) throw new UnderstudyError('already-running', { pid: holder });
    }
  } finally {
    await rm(tempPath, { force: true });
  }
  throw new UnderstudyError('already-running', { pid: (await readLockHolderPid(path)) ?? 0 });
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
async function takeOverStaleLock(path: string, tempPath: string): Promise<boolean> {
  const staleContent = await readOrNull(path);
  if (staleContent === null || parseLivePid(staleContent) !== null) return false;
  const claimPaths: string[] = [];
  for (let deadHolder = staleContent; claimPaths.length < MAX_ATTEMPTS;) {
    const claimPath = `${path}.after.${deadHolder.trim().replace(/\D+/g, '-')}`;
    claimPaths.push(claimPath);
    if (await tryLink(tempPath, claimPath))
      return await replaceLockIfStaleAndRemoveClaims(path, staleContent, tempPath, claimPaths);
    const claimant = await readOrNull(claimPath);
    if (claimant === null || parseLivePid(claimant) !== null) return false;
    deadHolder = claimant;
  }
  return false;
}

async function replaceLockIfStaleAndRemoveClaims(
  path: string,
  staleContent: string,
  tempPath: string,
  claimPaths: readonly string[],
): Promise<boolean> {
  const isStale = (await readOrNull(path)) === staleContent;
  if (isStale) {
    const replacementPath = `${tempPath}.next`;
    await link(tempPath, replacementPath);
    await rename(replacementPath, path);
  }
  for (const claimPath of isStale ? claimPaths : claimPaths.slice(-1)) await rm(claimPath, { force: true });
  return isStale;
}

/**
 * Returns the PID of the live process that holds the lock, or null. The recorded start time guards against PID reuse.
 */
export async function readLockHolderPid(path: string): Promise<number | null> {
  return parseLivePid((await readOrNull(path)) ?? '');
}

/** Like `readLockHolderPid`, but blocks the process. It is for commands that do not serve. */
export function findLockHolderPid(path: string): number | null {
  return parseLivePid(readOrNullSync(path) ?? '');
}

/**
 * Signals the process if it still holds the lock. The lock's owner can write any PID into it, so on Linux the process
 * must be that user's, or run Understudy: root's lock in an account's directory belongs to the account. Throws
 * `state-corrupt` otherwise.
 */
export function signalLockHolder(path: string, pid: number, signal: NodeJS.Signals): void {
  const lock = lstatSync(path, { throwIfNoEntry: false });
  const holder = statSync(`/proc/${pid}`, { throwIfNoEntry: false });
  const [title = '', ...args] = (readOrNullSync(`/proc/${pid}/cmdline`) ?? '').split('\0');
  if (findLockHolderPid(path) !== pid) return;
  const script = args.find(arg => !arg.startsWith('-')) ?? '';
  const isUnderstudy = /understudy(\.mjs)?$/.test(script) || title.startsWith('understudy ');
  if (holder && holder.uid !== lock?.uid && !isUnderstudy)
    throw new UnderstudyError('state-corrupt', {
      path,
      why: `it names process ${pid}, which is another user's program`,
    });
  process.kill(pid, signal);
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
  return isPidInUse(pid) && readProcStat(pid)?.state !== 'Z';
}

async function tryLink(from: string, to: string): Promise<boolean> {
  try {
    await link(from, to);
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
    return false;
  }
}

async function removeLockIfUnchanged(path: string, content: string): Promise<void> {
  if ((await readOrNull(path)) === content) await rm(path, { force: true });
}

function readOrNull(path: string): Promise<string | null> {
  return readFile(path, 'utf8').catch(() => null);
}

function readOrNullSync(path: string): string | null {
  return nullIfThrows(() => readFileSync(path, 'utf8'));
}

/**
 * Reads fields 3 (state) and 22 (start time in ticks) of /proc/PID/stat; see proc_pid_stat(5). Field 2, the command
 * name, may contain any character, so parsing starts after its closing parenthesis. Returns null if the file cannot be
 * read, as on systems without /proc.
 */
function readProcStat(pid: number): { state: string; startTicks: string } | null {
  const stat = readOrNullSync(`/proc/${pid}/stat`);
  if (stat === null) return null;
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return { state: fields[0]!, startTicks: fields[19]! };
}
