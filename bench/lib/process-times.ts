// Reads the CPU time and memory of process trees from /proc.

import { readdirSync, readFileSync } from 'node:fs';

/** The unit of times in /proc is USER_HZ, which Linux fixes at 100 for user space. */
const MICROSECONDS_PER_TICK = 10_000;

interface ProcessTimes {
  readonly parent: number;
  /** CPU time of the process and its reaped children, in ticks. */
  readonly ticks: number;
  /** The reaped children's part of `ticks`. */
  readonly childTicks: number;
}

/** Parses the parent and CPU time from /proc/PID/stat (proc(5)). Returns null for a malformed line. */
export function parseStat(line: string): ProcessTimes | null {
  // The name in parentheses may contain any character, including a parenthesis.
  const fields = line.slice(line.lastIndexOf(')') + 2).split(' ');
  const at = (index: number): number => Number(fields[index]);
  const ticks = at(11) + at(12) + at(13) + at(14);
  return Number.isNaN(ticks) ? null : { parent: at(1), ticks, childTicks: at(13) + at(14) };
}

export type ProcessTable = ReadonlyMap<number, ProcessTimes>;

/** After this many attempts, a snapshot is accepted even if processes exited while it was read. */
const MAX_READS = 20;

/**
 * Returns a snapshot of all processes. An exiting process's time passes to its parent, and would be missed if the
 * parent was read earlier. The table is therefore read again until no process exited meanwhile.
 */
export function readProcessTable(): ProcessTable {
  let table = readSnapshot();
  for (let reads = 1; reads < MAX_READS; reads++) {
    const alive = new Set(listPids());
    if ([...table.keys()].every(pid => alive.has(pid)) && !table.hasGaps) break;
    table = readSnapshot();
  }
  return table;
}

function listPids(): number[] {
  return readdirSync('/proc').map(Number).filter(Number.isInteger);
}

/** One pass over /proc. `hasGaps` means that a listed process exited before it was read. */
class ProcessSnapshot extends Map<number, ProcessTimes> {
  hasGaps = false;
}

function readSnapshot(): ProcessSnapshot {
  const table = new ProcessSnapshot();
  for (const pid of listPids()) {
    const times = parseStat(readOrEmpty(`/proc/${pid}/stat`));
    if (times === null) table.hasGaps = true;
    else table.set(pid, times);
  }
  return table;
}

/** Returns these processes and all their descendants. */
export function withDescendants(table: ProcessTable, roots: readonly number[]): Set<number> {
  const family = new Set(roots.filter(pid => table.has(pid)));
  const children = new Map<number, number[]>();
  for (const [pid, { parent }] of table) children.set(parent, [...(children.get(parent) ?? []), pid]);
  for (const pid of family) for (const child of children.get(pid) ?? []) family.add(child);
  return family;
}

/** Returns the CPU time of these processes and their descendants, including exited ones, in microseconds. */
export function cpuMicroseconds(table: ProcessTable, roots: readonly number[]): number {
  let ticks = 0;
  for (const pid of withDescendants(table, roots)) ticks += table.get(pid)?.ticks ?? 0;
  return ticks * MICROSECONDS_PER_TICK;
}

/**
 * Like {@link cpuMicroseconds}, but without rounding each running process to ticks, so it suits short intervals. It
 * counts only the main thread of a process (Documentation/scheduler/sched-stats.rst in Linux).
 */
export function mainThreadCpuMicroseconds(table: ProcessTable, roots: readonly number[]): number {
  let microseconds = 0;
  for (const pid of withDescendants(table, roots)) {
    const { ticks, childTicks } = table.get(pid)!;
    const nanoseconds = Number.parseInt(readOrEmpty(`/proc/${pid}/schedstat`), 10);
    // The file is missing if the process has exited since the table was read.
    microseconds += nanoseconds
      ? nanoseconds / 1000 + childTicks * MICROSECONDS_PER_TICK
      : ticks * MICROSECONDS_PER_TICK;
  }
  return microseconds;
}

/** Returns the proportional set size (PSS) of these processes and their descendants, in bytes. */
export function memoryBytes(roots: readonly number[]): number {
  let kilobytes = 0;
  for (const pid of withDescendants(readProcessTable(), roots)) {
    const line = /^Pss:\s+(\d+) kB/m.exec(readOrEmpty(`/proc/${pid}/smaps_rollup`));
    kilobytes += Number(line?.[1] ?? 0);
  }
  return kilobytes * 1024;
}

function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, 'latin1');
  } catch {
    return '';
  }
}
