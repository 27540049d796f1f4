// Lets the worker threads of a proxy see each other's replays after a failover, so that they keep one replay gate.

/** Identifies the run of a primary. A later run has a greater timeline, or else a greater start time. */
export interface PrimaryRun {
  readonly timeline: number;
  readonly startedAtMs: number;
}

/** Further replays of a worker look to the others like a client's write, which can only cause a needless 40001. */
const MAX_PIDS = 1024;
/** Each worker has a slot. A timeline of 0 means that the worker is not running, or has seen no primary yet. */
const [TIMELINE, STARTED_AT, IS_WAITING, PID_COUNT, FIRST_PID] = [0, 1, 2, 3, 4];
const SLOT_WORDS = FIRST_PID + MAX_PIDS;

/** One worker's access to the slots of all. */
export class SharedReplays {
  readonly #slots: readonly BigInt64Array[];
  readonly #own: BigInt64Array;

  constructor(memory: SharedArrayBuffer, workerIndex: number) {
    const words = new BigInt64Array(memory);
    this.#slots = Array.from({ length: words.length / SLOT_WORDS }, (_, i) =>
      words.subarray(i * SLOT_WORDS, (i + 1) * SLOT_WORDS),
    );
    this.#own = this.#slots[workerIndex]!;
  }

  /** Call this once, and pass the result to every worker. */
  static allocateMemory(workerCount: number): SharedArrayBuffer {
    return new SharedArrayBuffer(workerCount * SLOT_WORDS * BigInt64Array.BYTES_PER_ELEMENT);
  }

  /** Call this for a worker that has exited. */
  reset(): void {
    for (const word of [TIMELINE, IS_WAITING, PID_COUNT]) Atomics.store(this.#own, word, 0n);
  }

  setWaiting(isWaiting: boolean): void {
    Atomics.store(this.#own, IS_WAITING, isWaiting ? 1n : 0n);
  }

  /** Tells the others that this worker knows which of its transactions it must replay on this primary. */
  acknowledge({ timeline, startedAtMs }: PrimaryRun): void {
    Atomics.store(this.#own, STARTED_AT, BigInt(Math.floor(startedAtMs)));
    Atomics.store(this.#own, TIMELINE, BigInt(timeline));
  }

  /** Returns true if a worker has not acknowledged this run yet, or is waiting for its replays. */
  isAnyBusy({ timeline, startedAtMs }: PrimaryRun): boolean {
    return this.#slots.some(slot => {
      const seen = Number(Atomics.load(slot, TIMELINE));
      const isBehind = seen === timeline ? Atomics.load(slot, STARTED_AT) < Math.floor(startedAtMs) : seen < timeline;
      return seen > 0 && (isBehind || Atomics.load(slot, IS_WAITING) === 1n);
    });
  }

  /** Records the process ID of a backend on which this worker replays a transaction. */
  addReplay(pid: number): void {
    const count = Number(Atomics.load(this.#own, PID_COUNT));
    if (count >= MAX_PIDS) return;
    Atomics.store(this.#own, FIRST_PID + count, BigInt(pid));
    Atomics.store(this.#own, PID_COUNT, BigInt(count + 1));
  }

  clearReplays(): void {
    Atomics.store(this.#own, PID_COUNT, 0n);
  }

  hasReplay(pid: number): boolean {
    return this.#slots.some(slot => listPids(slot).some(each => Math.abs(each) === pid));
  }

  /** Asks the worker of this replay, if there is one, to give up its transaction. The mark is a negative sign. */
  markForGivingUp(pid: number): void {
    for (const slot of this.#slots) {
      const index = listPids(slot).lastIndexOf(pid);
      if (index >= 0) Atomics.compareExchange(slot, FIRST_PID + index, BigInt(pid), BigInt(-pid));
    }
  }

  listOwnMarkedReplays(): readonly number[] {
    return listPids(this.#own).flatMap(pid => (pid < 0 ? [-pid] : []));
  }
}

function listPids(slot: BigInt64Array): number[] {
  const length = Number(Atomics.load(slot, PID_COUNT));
  return Array.from({ length }, (_, i) => Number(Atomics.load(slot, FIRST_PID + i)));
}
