// A counter in shared memory, used to enforce the client limit across worker threads.

/** One number per worker, which all workers can read. */
export class PerWorkerCounter {
  readonly #counts: Int32Array;

  constructor(memory: SharedArrayBuffer) {
    this.#counts = new Int32Array(memory);
  }

  /** Allocates the shared memory. Call it once and pass the result to every worker. */
  static memory(slots: number): SharedArrayBuffer {
    return new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT * slots);
  }

  set(slot: number, count: number): void {
    Atomics.store(this.#counts, slot, count);
  }

  get total(): number {
    let total = 0;
    for (let slot = 0; slot < this.#counts.length; slot++) total += Atomics.load(this.#counts, slot);
    return total;
  }
}
