// Reads the scheduler state of a server's processes from /proc, so that the agent can distinguish a hung server from
// one that is short of CPU or waiting for its disk.

import { nullIfThrows } from './errno.ts';
import { readdirSync, readFileSync, readlinkSync } from './fs.ts';

/** The state of a server's processes, obtained without querying the server. */
export interface ServerProcessStats {
  /** True if the postmaster was stopped by a signal, such as SIGSTOP or a debugger. It will not continue by itself. */
  readonly stopped: boolean;
  /** True if one of the server's processes is in uninterruptible sleep, usually for disk I/O. */
  readonly waitsForDisk: boolean;
  /**
   * The cumulative time spent waiting for a CPU, in milliseconds, by task. A task is one of the server's processes or
   * one of the calling process's threads, and its key is its path in /proc. The values are not summed, because a task's
   * counter disappears when the task exits, so a sum could decrease between two samples.
   */
  readonly cpuWaitMsByTask: ReadonlyMap<string, number>;
}

/** At most this many children are examined. A sample is enough to detect a shortage of CPU. */
const MAX_CHILDREN = 200;

/**
 * Reads the scheduler state of a postmaster and its children from proc(5). Returns null outside Linux, or if the
 * process has exited. The reads are synchronous, because these files are generated in memory and a CPU-starved machine
 * would delay asynchronous ones.
 */
export function readServerProcessStats(postmasterPid: number): ServerProcessStats | null {
  const stat = tryRead(`/proc/${postmasterPid}/stat`);
  const children = tryRead(`/proc/${postmasterPid}/task/${postmasterPid}/children`);
  if (stat === null || children === null) return null;
  const pids = [String(postmasterPid), ...children.split(' ').filter(Boolean).slice(0, MAX_CHILDREN)];
  const tasks = [...pids.map(pid => `/proc/${pid}`), ...listCurrentProcessThreads()];
  const cpuWaitMsByTask = new Map(
    tasks.map(task => [task, parseSchedstatCpuWaitMs(tryRead(`${task}/schedstat`) ?? '')]),
  );
  const waitsForDisk = pids.some(pid => parseProcessState(tryRead(`/proc/${pid}/stat`) ?? '') === 'D');
  return { stopped: isSuspendedState(stat), waitsForDisk, cpuWaitMsByTask };
}

/**
 * Returns the total time that each child of the postmaster has waited for a CPU, and how many now wait for a disk. The
 * newest children are examined, because old connections are the likeliest to be idle. Empty outside Linux.
 */
export function readProcessWaits(postmasterPid: number): {
  readonly cpuWaitMsByPid: ReadonlyMap<number, number>;
  readonly diskWaiters: number;
} {
  const children = tryRead(`/proc/${postmasterPid}/task/${postmasterPid}/children`) ?? '';
  const pids = children.split(' ').filter(Boolean).slice(-MAX_CHILDREN).map(Number);
  return {
    cpuWaitMsByPid: new Map(pids.map(pid => [pid, readCpuWaitMs(String(pid)) ?? 0])),
    diskWaiters: pids.filter(pid => parseProcessState(tryRead(`/proc/${pid}/stat`) ?? '') === 'D').length,
  };
}

/**
 * Returns the WAL file that a starting server is replaying, read from the title of the startup process. Returns null if
 * no file is being replayed, or if /proc is unavailable.
 */
export function findWalFileBeingReplayed(postmasterPid: number): string | null {
  for (const pid of listChildren(postmasterPid)) {
    const file = parseWalFileFromProcessTitle(tryRead(`/proc/${pid}/cmdline`) ?? '');
    if (file !== null) return file;
  }
  return null;
}

/** The scheduler's counters for a process that does the work of a start, a promotion or a shutdown. */
export interface RecoveryProcessStats {
  /** The total time on a CPU or waiting for one. */
  readonly runnableMs: number;
  /** How often the process has been given a CPU. */
  readonly timeslices: number;
  readonly waitsForDisk: boolean;
  /** The WAL file that it replays, or null. */
  readonly walFile: string | null;
  /** True if it has a child process. */
  readonly runsCommand: boolean;
}

/**
 * Returns the counters of the startup process and the checkpointer by PID, or those of the postmaster until it has
 * children. Other processes are left out, because they can be busy while the work stalls.
 */
export function readRecoveryProcessStats(postmasterPid: number): ReadonlyMap<number, RecoveryProcessStats> {
  const children = listChildren(postmasterPid);
  const stats = new Map<number, RecoveryProcessStats>();
  for (const pid of children.length === 0 ? [postmasterPid] : children) {
    const title = tryRead(`/proc/${pid}/cmdline`) ?? '';
    if (pid !== postmasterPid && !/: (startup|checkpointer)\b/.test(title)) continue;
    const [runNs = 0, waitNs = 0, timeslices = 0] = (tryRead(`/proc/${pid}/schedstat`) ?? '').split(' ').map(Number);
    stats.set(pid, {
      runnableMs: (runNs + waitNs) / 1e6,
      timeslices,
      waitsForDisk: parseProcessState(tryRead(`/proc/${pid}/stat`) ?? '') === 'D',
      walFile: parseWalFileFromProcessTitle(title),
      runsCommand: listChildren(pid).length > 0,
    });
  }
  return stats;
}

function listChildren(pid: number): readonly number[] {
  const children = tryRead(`/proc/${pid}/task/${pid}/children`) ?? '';
  return children.split(' ').filter(Boolean).slice(0, MAX_CHILDREN).map(Number);
}

/**
 * Extracts the WAL file name from a process title such as `postgres: main: startup recovering
 * 000000010000000000000007`. PostgreSQL pads the title with zero bytes.
 */
export function parseWalFileFromProcessTitle(title: string): string | null {
  return /\bstartup recovering ([0-9A-F]{24})/.exec(title)?.[1] ?? null;
}

/**
 * True if the process was stopped by a signal. False if it was not, or if its state cannot be read. The check reads
 * only one small file, so the agent can afford it in every iteration of its loop.
 */
export function isProcessSuspended(pid: number): boolean {
  return isSuspendedState(tryRead(`/proc/${pid}/stat`) ?? '');
}

function isSuspendedState(stat: string): boolean {
  const state = parseProcessState(stat);
  return state === 'T' || state === 't';
}

/**
 * Returns the state letter from /proc/PID/stat. The letter comes after the program name, which may contain any
 * character.
 */
function parseProcessState(stat: string): string {
  return stat.slice(stat.lastIndexOf(')') + 2, stat.lastIndexOf(')') + 3);
}

/** Returns the calling thread's path below /proc, such as `12/task/15`, or null outside Linux. */
export function findCurrentTask(): string | null {
  return nullIfThrows(() => readlinkSync('/proc/thread-self'));
}

/** Returns how long a task (a path below /proc) has waited for a CPU in total, or null if that cannot be read. */
export function readCpuWaitMs(task: string): number | null {
  const text = tryRead(`/proc/${task}/schedstat`);
  return text === null ? null : parseSchedstatCpuWaitMs(text);
}

/** Returns how long all threads of this process have waited for a CPU in total, or 0 if that cannot be read. */
export function readOwnCpuWaitMs(): number {
  const threads = findCurrentTask() === null ? [] : listCurrentProcessThreads();
  return threads.reduce((sumMs, task) => sumMs + parseSchedstatCpuWaitMs(tryRead(`${task}/schedstat`) ?? ''), 0);
}

function listCurrentProcessThreads(): readonly string[] {
  return readdirSync('/proc/self/task').map(id => `/proc/self/task/${id}`);
}

/**
 * Returns the total time in milliseconds that the tasks in the `later` sample have waited for a CPU since the `earlier`
 * one.
 */
export function cpuWaitMsBetweenSamples(earlier: ServerProcessStats, later: ServerProcessStats): number {
  let sumMs = 0;
  for (const [task, ms] of later.cpuWaitMsByTask) sumMs += Math.max(0, ms - (earlier.cpuWaitMsByTask.get(task) ?? 0));
  return sumMs;
}

/**
 * Returns the run queue wait time from /proc/PID/schedstat, in milliseconds. The second number in the file is that time
 * in nanoseconds (Documentation/scheduler/sched-stats.rst).
 */
export function parseSchedstatCpuWaitMs(text: string): number {
  const waitedNs = Number(text.split(' ')[1]);
  return Number.isFinite(waitedNs) ? waitedNs / 1e6 : 0;
}

function tryRead(path: string): string | null {
  return nullIfThrows(() => readFileSync(path, 'utf8'));
}
