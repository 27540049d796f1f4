// Finds the processes of a PostgreSQL server, through /proc on Linux and through ps and lsof elsewhere.

import { execFile } from 'node:child_process';
import { isAbsolute } from 'node:path';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { UnderstudyError } from '@understudy/core/cluster';
import { errnoOf, nullIfThrows } from './errno.ts';
import { exists } from './files.ts';
import { readdir, readFileSync, readlink, realpath } from './fs.ts';

const TOOL_TIMEOUT_MS = 30_000;
const TOOL_OUTPUT_LIMIT_BYTES = 64 * 1024 * 1024;

/** The number of processes that are read per turn of the event loop. */
const PROCESSES_PER_TURN = 200;

/** A live operating-system process. Zombies are excluded, because they hold no resources. */
export interface ProcessInfo {
  readonly pid: number;
  readonly parentPid: number;
  /** The short program name. It is `postgres` for every PostgreSQL process, whatever its title. */
  readonly command: string;
  /**
   * The start time, as the operating system reports it. It distinguishes this process from a later one with the same
   * PID.
   */
  readonly startedAt: string;
}

/**
 * Returns all live processes of a server: the PostgreSQL processes that have `dataDirectory` as their working
 * directory, and their descendants, such as archive commands. Matching on the working directory also finds the children
 * of a postmaster that has died. Throws `processes-unknown` if the processes cannot be listed.
 */
export async function listServerProcesses(dataDirectory: string): Promise<readonly ProcessInfo[]> {
  const directory = await realpath(dataDirectory).catch(() => dataDirectory);
  const allProcesses = await listProcesses();
  const pidsInDirectory =
    process.platform === 'linux'
      ? await findPostgresPidsByCwd(directory, allProcesses)
      : await findPostgresPidsByCwdWithLsof(directory);
  const serverProcesses = new Map(
    allProcesses.filter(p => p.command === 'postgres' && pidsInDirectory.has(p.pid)).map(p => [p.pid, p]),
  );
  for (let didAddProcess = true; didAddProcess;) {
    didAddProcess = false;
    for (const candidate of allProcesses) {
      if (
        serverProcesses.has(candidate.parentPid) &&
        !serverProcesses.has(candidate.pid) &&
        candidate.pid !== process.pid
      ) {
        serverProcesses.set(candidate.pid, candidate);
        didAddProcess = true;
      }
    }
  }
  return [...serverProcesses.values()];
}

/** Returns the process with this PID, or null if it has exited or is a zombie. Throws `processes-unknown`. */
export async function findProcess(pid: number): Promise<ProcessInfo | null> {
  if (process.platform === 'linux') return readProcess(pid);
  return (await listProcesses()).find(info => info.pid === pid) ?? null;
}

const createListError = (why: string): UnderstudyError => new UnderstudyError('processes-unknown', { why });

/**
 * Returns the output of ps or lsof, which depends on neither the user's locale nor the time zone. The exit status 1 is
 * accepted, because lsof has it whenever a search term matches nothing. Callers must therefore check the output.
 */
function runTool(name: string, args: readonly string[], cwd: string): Promise<string> {
  const PATH = `${process.env['PATH']}:/usr/bin:/bin:/usr/sbin`.split(':').filter(isAbsolute).join(':');
  const env = { PATH, LC_ALL: 'C', TZ: 'UTC' };
  return new Promise((resolve, reject) => {
    const limits = { timeout: TOOL_TIMEOUT_MS, killSignal: 'SIGKILL', maxBuffer: TOOL_OUTPUT_LIMIT_BYTES } as const;
    execFile(name, args, { cwd, env, ...limits }, (error, stdout) => {
      if (error === null || error.code === 1) resolve(stdout);
      else reject(createListError(error.code === 'ENOENT' ? `${name} is not installed` : error.message.trim()));
    });
  });
}

async function listProcesses(): Promise<readonly ProcessInfo[]> {
  const isLinux = process.platform === 'linux';
  const found = isLinux
    ? await readAllProcesses()
    : parsePsOutput(await runTool('ps', ['-axo', 'pid=,ppid=,state=,lstart=,ucomm='], '/'));
  if (found.some(({ pid }) => pid === process.pid)) return found;
  throw createListError(`this process was not found in ${isLinux ? '/proc' : 'the output of ps'}`);
}

async function readAllProcesses(): Promise<readonly ProcessInfo[]> {
  const pids = (await readdir('/proc')).filter(name => /^\d+$/.test(name)).map(Number);
  const found: ProcessInfo[] = [];
  for (let batchStart = 0; batchStart < pids.length; batchStart += PROCESSES_PER_TURN) {
    found.push(...pids.slice(batchStart, batchStart + PROCESSES_PER_TURN).flatMap(pid => readProcess(pid) ?? []));
    await nextTurn();
  }
  return found;
}

/**
 * Reads synchronously, because /proc never blocks on a disk. Asynchronous reads would cost a thread pool round trip per
 * process, which is CPU time that a failover needs.
 */
function readProcess(pid: number): ProcessInfo | null {
  return nullIfThrows(() => parseProcStat(readFileSync(`/proc/${pid}/stat`, 'utf8')));
}

/**
 * Parses /proc/PID/stat (proc(5)). The name in parentheses may itself contain parentheses and spaces. Returns null for
 * a zombie.
 */
export function parseProcStat(text: string): ProcessInfo | null {
  const open = text.indexOf('(');
  const close = text.lastIndexOf(')');
  const fields = text.slice(close + 2).split(' ');
  const [state, parent] = fields;
  const startedAt = fields[19];
  if (open < 0 || close < open || parent === undefined || startedAt === undefined || state === 'Z' || state === 'X')
    return null;
  return {
    pid: Number(text.slice(0, open)),
    parentPid: Number(parent),
    command: text.slice(open + 1, close),
    startedAt,
  };
}

/** Parses the output of `ps -axo pid=,ppid=,state=,lstart=,ucomm=`. */
export function parsePsOutput(text: string): readonly ProcessInfo[] {
  const found: ProcessInfo[] = [];
  for (const line of text.split('\n')) {
    const match = /^\s*(\d+)\s+(\d+)\s+(\S+)\s+(\w{3}\s+\w{3}\s+\d+\s+[\d:]+\s+\d+)\s+(.*)$/.exec(line);
    if (!match || match[3]?.startsWith('Z')) continue;
    found.push({
      pid: Number(match[1]),
      parentPid: Number(match[2]),
      startedAt: match[4] ?? '',
      command: (match[5] ?? '').trim(),
    });
  }
  return found;
}

async function findPostgresPidsByCwd(
  directory: string,
  processes: readonly ProcessInfo[],
): Promise<ReadonlySet<number>> {
  // A server goes on running after its directory was removed, and Linux then marks the path.
  const paths = new Set([directory, `${directory} (deleted)`]);
  const found = await Promise.all(
    processes
      .filter(info => info.command === 'postgres')
      .map(async ({ pid }) => (paths.has(await readlink(`/proc/${pid}/cwd`).catch(() => '')) ? pid : null)),
  );
  return new Set(found.filter(pid => pid !== null));
}

/**
 * Returns the PIDs of the PostgreSQL processes whose working directory is `directory`. lsof runs there too, so a
 * working lsof always finds itself, and its PID is among the results.
 */
async function findPostgresPidsByCwdWithLsof(directory: string): Promise<ReadonlySet<number>> {
  try {
    const output = await runTool(
      'lsof',
      ['-t', '-a', '-c', 'postgres', '-c', 'lsof', '-d', 'cwd', directory],
      directory,
    );
    if (!/^(\d+\n)+$/.test(output)) throw createListError('lsof does not find its own process');
    return new Set(output.trim().split('\n').map(Number));
  } catch (error) {
    if (await exists(directory)) throw error;
    return new Set();
  }
}

/**
 * True if the server that runs in `dataDirectory` has an open file under `directory`. Always true outside Linux, where
 * this cannot be checked.
 */
export async function hasOpenFilesUnder(dataDirectory: string, directory: string): Promise<boolean> {
  if (process.platform !== 'linux') return true;
  const prefix = `${await realpath(directory).catch(() => directory)}/`;
  const files = (await listServerProcesses(dataDirectory)).map(async ({ pid }) => {
    const names = await readdir(`/proc/${pid}/fd`).catch(() => []);
    return await Promise.all(names.map(name => readlink(`/proc/${pid}/fd/${name}`).catch(() => '')));
  });
  return (await Promise.all(files)).flat().some(path => path.startsWith(prefix));
}

/** True if a process with this PID exists, including a zombie or a process of another account. */
export function isPidInUse(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return errnoOf(error) === 'EPERM';
  }
}

/** Sends a signal, and returns false if that fails, as it does when the process has exited. */
export function trySignal(pid: number, signal: NodeJS.Signals | 0): boolean {
  return nullIfThrows(() => process.kill(pid, signal)) ?? false;
}

/** Sends a signal, unless the process has already exited. Throws any other error, such as EPERM. */
export function signalIfRunning(pid: number, signal: NodeJS.Signals): void {
  try {
    process.kill(pid, signal);
  } catch (error) {
    if (errnoOf(error) !== 'ESRCH') throw error;
  }
}
