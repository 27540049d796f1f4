// A counter in shared memory, used to enforce the client limit across worker threads.

/** One number per worker, which all workers can read. */
export class PerWorkerCounter {
  readonly #counts: Int32Array;

  constructor(memory: SharedArrayBuffer) {
    this.#counts = new Int32Array(memory);
  }

  /** Allocates the shared memory. Call it once and pass the result to every worker. */
  static allocateMemory(workerCount: number): SharedArrayBuffer {
    return new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT * workerCount);
  }

  set(workerIndex: number, count: number): void {
    Atomics.store(this.#counts, workerIndex, count);
  }

  get total(): number {
    let total = 0;
    for (let workerIndex = 0; workerIndex < this.#counts.length; workerIndex++)
      total += Atomics.load(this.#counts, workerIndex);
    return total;
  }
}
