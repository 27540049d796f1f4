import { closeSync, openSync, readFileSync, readSync } from 'node:fs';

/** One read of a file of proc(5) gives a page at most: a longer list may have been cut off. */
const MAX_BYTES = 4000;
/** Fields of /proc/PID/stat, counted from the one behind the program's name. */
const FIELD = { state: 0, parent: 1, faultsOfReaped: 8 } as const;

type Files = readonly [children: number, stat: number];

const buffer = Buffer.allocUnsafeSlow(MAX_BYTES);

/**
 * The children that a single-threaded process had at one moment, and whether it has had any other since. One that lives is in the kernel's list. One that has come and gone
 * has added its page faults to a count of its parent's, before it left that list (wait_task_zombie in kernel/exit.c). A check is two reads, and wakes nobody.
 */
export class ChildList {
  readonly #files: Files;
  readonly #children: string;
  readonly #stat: string;

  private constructor(files: Files) {
    this.#files = files;
    this.#children = read(files[0]);
    this.#stat = read(files[1]);
  }

  /** This process and its siblings; to be closed. Null where the system does not tell (it is not Linux, hides the processes of others, or counts no faults), or the parent is not asleep. */
  static around(pid: number): ChildList | null {
    const files: number[] = [];
    try {
      const parent = fieldsOf(readFileSync(`/proc/${pid}/stat`, 'latin1'))[FIELD.parent];
      for (const name of [`task/${parent}/children`, 'stat']) files.push(openSync(`/proc/${parent}/${name}`, 'r'));
      const list = new ChildList(files as [number, number]);
      const fields = fieldsOf(list.#stat);
      const isWhole = list.#children.length < MAX_BYTES && list.pids.includes(pid);
      if (isWhole && fields[FIELD.state] === 'S' && Number(fields[FIELD.faultsOfReaped]) > 0) return list;
    } catch {
      // As if it did not tell.
    }
    for (const file of files) closeSync(file);
    return null;
  }

  get pids(): readonly number[] {
    return this.#children.split(' ').filter(Boolean).map(Number);
  }

  /** No child has begun or ended, and the parent still sleeps. It may be false for less, such as a signal. */
  isUnchanged(): boolean {
    try {
      // In this order: a child that leaves the list while it is read has been counted by then.
      return read(this.#files[0]) === this.#children && read(this.#files[1]) === this.#stat;
    } catch {
      return false;
    }
  }

  close(): void {
    for (const file of this.#files) closeSync(file);
  }
}

const read = (file: number): string => buffer.toString('latin1', 0, readSync(file, buffer, 0, MAX_BYTES, 0));

/** The program's name may hold anything. */
const fieldsOf = (stat: string): readonly string[] => stat.slice(stat.lastIndexOf(')') + 2).split(' ');
