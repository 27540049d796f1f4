// The queue used for pending responses, client requests and pool waiters.

const INITIAL_CAPACITY = 8;
/** An empty queue keeps its storage up to this capacity. */
const MAX_IDLE_CAPACITY = 1024;

/**
 * A FIFO queue in a ring buffer. An array's `shift` takes linear time, and an array that becomes empty frees its
 * storage, which these queues would do after almost every request.
 */
export class Deque<T> {
  /** The length is a power of two. */
  #slots: (T | undefined)[] = createSlots(INITIAL_CAPACITY);
  #head = 0;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  push(item: T): void {
    if (this.#size === this.#slots.length) this.#reallocate(2 * this.#size);
    this.#slots[this.#slotOf(this.#size)] = item;
    this.#size += 1;
  }

  peek(): T | undefined {
    return this.#slots[this.#head];
  }

  last(): T | undefined {
    return this.#slots[this.#slotOf(this.#size - 1)];
  }

  shift(): T | undefined {
    if (this.#size === 0) return undefined;
    const item = this.#slots[this.#head];
    this.#slots[this.#head] = undefined;
    this.#head = this.#slotOf(1);
    this.#size -= 1;
    if (this.#size === 0 && this.#slots.length > MAX_IDLE_CAPACITY) this.#reallocate(INITIAL_CAPACITY);
    return item;
  }

  /** Inserts items at the front, in the given order. */
  unshiftAll(items: readonly T[]): void {
    for (const item of [...items, ...this.clear()]) this.push(item);
  }

  /** Empties the queue and returns the removed items in order. */
  clear(): T[] {
    return Array.from({ length: this.#size }, () => this.shift() as T);
  }

  *[Symbol.iterator](): IterableIterator<T> {
    for (let i = 0; i < this.#size; i++) yield this.#slots[this.#slotOf(i)] as T;
  }

  #slotOf(index: number): number {
    return (this.#head + index) & (this.#slots.length - 1);
  }

  #reallocate(capacity: number): void {
    const slots = createSlots<T>(capacity);
    for (let i = 0; i < this.#size; i++) slots[i] = this.#slots[this.#slotOf(i)];
    this.#slots = slots;
    this.#head = 0;
  }
}

const createSlots = <T>(capacity: number): (T | undefined)[] => new Array(capacity).fill(undefined);
