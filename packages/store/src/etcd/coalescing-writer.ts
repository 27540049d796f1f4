// Serializes and coalesces the writes to one etcd key.

/**
 * Runs one write at a time. While a write is running, only the most recently submitted value is kept for the next
 * write. The promise for a superseded value settles when the newer value's write does.
 */
export class CoalescingWriter<Value> {
  readonly #write: (value: Value) => Promise<void>;
  #running: Promise<void> | null = null;
  #next: { value: Value; done: Promise<void> } | null = null;

  constructor(write: (value: Value) => Promise<void>) {
    this.#write = write;
  }

  put(value: Value): Promise<void> {
    // A waiting value starts a moment after the running write has ended, and must not be overtaken meanwhile.
    if (this.#next) {
      this.#next.value = value;
      return this.#next.done;
    }
    if (!this.#running) return this.#start(value);
    const next = { value, done: Promise.resolve() };
    next.done = this.#running.then(
      () => this.#startNext(),
      () => this.#startNext(),
    );
    this.#next = next;
    return next.done;
  }

  #startNext(): Promise<void> {
    const { value } = this.#next!;
    this.#next = null;
    return this.#start(value);
  }

  #start(value: Value): Promise<void> {
    const running = this.#write(value).finally(() => {
      if (this.#running === running) this.#running = null;
    });
    this.#running = running;
    return running;
  }
}
