// Finds the processes of a PostgreSQL server, through /proc on Linux and through ps and lsof elsewhere.

import { execFile } from 'node:child_process';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { promisify } from 'node:util';
import { readdir, readFileSync, readlink, realpath } from './fs.ts';

const execFileAsync = promisify(execFile);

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
 * of a postmaster that has died.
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
  for (let didAddProcess = true; didAddProcess; ) {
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

/** Returns the process with this PID, or null if it has exited or is a zombie. */
export async function findProcess(pid: number): Promise<ProcessInfo | null> {
  if (process.platform === 'linux') return readProcess(pid);
  return (await listProcesses()).find(info => info.pid === pid) ?? null;
}

async function listProcesses(): Promise<readonly ProcessInfo[]> {
  if (process.platform !== 'linux')
    return parsePsOutput((await execFileAsync('ps', ['-axo', 'pid=,ppid=,state=,lstart=,ucomm='])).stdout);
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
  try {
    return parseProcStat(readFileSync(`/proc/${pid}/stat`, 'utf8'));
  } catch {
    return null;
  }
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
  const found = await Promise.all(
    processes
      .filter(info => info.command === 'postgres')
      .map(async ({ pid }) => ((await readlink(`/proc/${pid}/cwd`).catch(() => null)) === directory ? pid : null)),
  );
  return new Set(found.filter(pid => pid !== null));
}

/**
 * Returns the PIDs of the PostgreSQL processes whose working directory is `directory`. The exit status of lsof is
 * ignored, because lsof exits with 1 if it finds nothing or prints a warning.
 */
async function findPostgresPidsByCwdWithLsof(directory: string): Promise<ReadonlySet<number>> {
  const output = await execFileAsync('lsof', ['-t', '-a', '-c', 'postgres', '-d', 'cwd', directory]).then(
    result => result.stdout,
    (error: { stdout?: string }) => error.stdout ?? '',
  );
  return new Set(output.split('\n').filter(Boolean).map(Number));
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

/** Sends a signal, and returns false if that fails, as it does when the process has exited. */
export function trySignal(pid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false;
  }
}
