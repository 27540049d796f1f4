// Uses Linux's /proc to detect whether a process has started or reaped any child since a snapshot was taken.
// `IdlePrimaryDetector` watches the postmaster in this way.

import { closeSync, openSync, readFileSync, readSync } from 'node:fs';

/**
 * One read of a proc(5) file returns at most a page, so a list of children that reaches this length may be truncated.
 */
const MAX_READ_BYTES = 4000;
/** Field indexes in /proc/PID/stat, counted from the field after the command name. */
const STAT_FIELD = { state: 0, parent: 1, childMinorFaults: 8 } as const;

type ProcFileDescriptors = readonly [children: number, stat: number];

const buffer = Buffer.allocUnsafeSlow(MAX_READ_BYTES);

/**
 * A snapshot of the children of a single-threaded process. The snapshot can tell whether the process has started any
 * child since.
 *
 * A new child that is still alive appears in the kernel's list of children. A new child that has already exited is
 * missing from that list. However, the kernel adds a child's page faults to the parent's `cminflt` counter in
 * /proc/PID/stat before removing the child from the list (wait_task_zombie in kernel/exit.c). Comparing both the list
 * and the counter therefore detects every new child. A check costs two reads and wakes no other process.
 */
export class ChildProcessSnapshot {
  readonly #files: ProcFileDescriptors;
  readonly #children: string;
  readonly #stat: string;

  private constructor(files: ProcFileDescriptors) {
    this.#files = files;
    this.#children = readProcFile(files[0]);
    this.#stat = readProcFile(files[1]);
  }

  /**
   * Takes a snapshot of the children of `pid`'s parent. The caller must close the snapshot. Returns null if the parent
   * is not sleeping, if its list of children may be truncated, or if the system does not provide the data (it is not
   * Linux, hides other users' processes, or does not count page faults).
   */
  static forSiblingsOf(pid: number): ChildProcessSnapshot | null {
    const files: number[] = [];
    try {
      const parent = parseStatFields(readFileSync(`/proc/${pid}/stat`, 'latin1'))[STAT_FIELD.parent];
      for (const name of [`task/${parent}/children`, 'stat']) files.push(openSync(`/proc/${parent}/${name}`, 'r'));
      const snapshot = new ChildProcessSnapshot(files as [number, number]);
      const fields = parseStatFields(snapshot.#stat);
      const isComplete = snapshot.#children.length < MAX_READ_BYTES && snapshot.pids.includes(pid);
      if (isComplete && fields[STAT_FIELD.state] === 'S' && Number(fields[STAT_FIELD.childMinorFaults]) > 0)
        return snapshot;
    } catch {
      // Treat any error as "not available".
    }
    for (const file of files) closeSync(file);
    return null;
  }

  get pids(): readonly number[] {
    return this.#children.split(' ').filter(Boolean).map(Number);
  }

  /**
   * True if no child has started or exited and the parent is still sleeping. May also return false for harmless
   * reasons, such as a signal.
   */
  isUnchanged(): boolean {
    try {
      // The order of the two reads matters. If a new child has already left the list of children, the kernel has also
      // added its page faults to the counter, so the second read detects the child.
      return readProcFile(this.#files[0]) === this.#children && readProcFile(this.#files[1]) === this.#stat;
    } catch {
      return false;
    }
  }

  close(): void {
    for (const file of this.#files) closeSync(file);
  }
}

const readProcFile = (file: number): string =>
  buffer.toString('latin1', 0, readSync(file, buffer, 0, MAX_READ_BYTES, 0));

/** Splits after the last parenthesis, because the command name may contain any character. */
const parseStatFields = (stat: string): readonly string[] => stat.slice(stat.lastIndexOf(')') + 2).split(' ');
