// Lets the worker threads of a proxy share their probes of the primary, so that many workers send about as many as one.
//
// The probes of all workers are numbered before they are sent. A worker that needs a probe takes the result of any with
// a number that had not been given out yet, because that probe was sent after the worker's reads began.

import type { PrimaryPositions } from '@understudy/core/routing';

/** The memory begins with the number of the last probe sent, and with that of the last answered and its worker. */
const [SENT, ANSWERED, FIRST_SLOT] = [0, 1, 2];
const WORKER_BITS = 16n;
/** Each worker then has a slot for its last result. No slot has two writers, so a dying thread leaves no lock. */
const [NUMBER, PRIMARY, TIMELINE, COMMIT_BOUND, END_OF_WAL, XMAX, SLOT_WORDS] = [0, 1, 2, 3, 4, 5, 6];

/** How long a worker waits for others before it sends a probe of its own. */
export interface ProbePacing {
  /** With fewer probes in flight, a worker that no probe covers sends one at once. */
  readonly maxInFlight: number;
  /** Otherwise it sends one after this long. */
  readonly intervalMs: number;
  /** How long the answer to a probe that covers the worker may take. */
  readonly answerMs: number;
}

/** One worker's access to the probes of all. */
export class SharedProbes {
  readonly #words: BigInt64Array;
  readonly #workerIndex: number;

  constructor(memory: SharedArrayBuffer, workerIndex: number) {
    this.#words = new BigInt64Array(memory);
    this.#workerIndex = workerIndex;
  }

  /** Call this once, and pass the result to every worker. */
  static allocateMemory(workerCount: number): SharedArrayBuffer {
    return new SharedArrayBuffer((FIRST_SLOT + workerCount * SLOT_WORDS) * BigInt64Array.BYTES_PER_ELEMENT);
  }

  /** Returns the number for a probe that this worker is about to send. */
  begin(): bigint {
    return Atomics.add(this.#words, SENT, 1n) + 1n;
  }

  /**
   * Resolves to the result of a probe of `primary` that was sent after this call. If it is this worker's turn to send
   * one, resolves to its number instead.
   */
  async join(primary: bigint, { maxInFlight, intervalMs, answerMs }: ProbePacing): Promise<PrimaryPositions | bigint> {
    const words = this.#words;
    const earlier = Atomics.load(words, SENT);
    for (;;) {
      const latest = Atomics.load(words, ANSWERED);
      const [answered, sent] = [latest >> WORKER_BITS, Atomics.load(words, SENT)];
      if (answered > earlier) return this.#read(latest, earlier, primary) ?? this.begin();
      if (sent > earlier || sent - answered >= maxInFlight) {
        const { value } = Atomics.waitAsync(words, ANSWERED, latest, sent > earlier ? answerMs : intervalMs);
        if ((await value) !== 'timed-out' || Atomics.load(words, ANSWERED) !== latest) continue;
        if (sent > earlier) return this.begin();
      }
      if (Atomics.compareExchange(words, SENT, sent, sent + 1n) === sent) return sent + 1n;
    }
  }

  /** Gives the other workers the result of the probe with this number. */
  publish(number: bigint, primary: bigint, { commitBound, endOfWal, xmax }: PrimaryPositions): void {
    const words = this.#words;
    const slot = FIRST_SLOT + this.#workerIndex * SLOT_WORDS;
    Atomics.store(words, slot + NUMBER, 0n);
    Atomics.store(words, slot + PRIMARY, primary);
    Atomics.store(words, slot + TIMELINE, BigInt(commitBound.timeline));
    Atomics.store(words, slot + COMMIT_BOUND, commitBound.lsn);
    Atomics.store(words, slot + END_OF_WAL, endOfWal.lsn);
    Atomics.store(words, slot + XMAX, xmax);
    Atomics.store(words, slot + NUMBER, number);
    const own = (number << WORKER_BITS) + BigInt(this.#workerIndex);
    for (let latest = Atomics.load(words, ANSWERED); latest < own; latest = Atomics.load(words, ANSWERED))
      Atomics.compareExchange(words, ANSWERED, latest, own);
    Atomics.notify(words, ANSWERED);
  }

  /** Returns null if the result concerns another primary, or is being replaced. */
  #read(latest: bigint, earlier: bigint, primary: bigint): PrimaryPositions | null {
    const slot = FIRST_SLOT + Number(latest % (1n << WORKER_BITS)) * SLOT_WORDS;
    const load = (field: number): bigint => Atomics.load(this.#words, slot + field);
    const number = load(NUMBER);
    const [timeline, xmax] = [Number(load(TIMELINE)), BigInt.asUintN(64, load(XMAX))];
    const [lsn, endLsn] = [BigInt.asUintN(64, load(COMMIT_BOUND)), BigInt.asUintN(64, load(END_OF_WAL))];
    if (number <= earlier || load(PRIMARY) !== primary || load(NUMBER) !== number) return null;
    return { commitBound: { timeline, lsn }, endOfWal: { timeline, lsn: endLsn }, xmax };
  }
}
