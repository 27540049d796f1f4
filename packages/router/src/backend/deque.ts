// The queue used for client requests, reads on lanes and pool waiters.

const INITIAL_CAPACITY = 8;
/** An empty queue keeps its storage up to this capacity. */
const MAX_IDLE_CAPACITY = 1024;

/** A subclass of {@link Deque} as other files see it: only its own methods remove items. */
export type DequeView<Queue> = Readonly<Omit<Queue, 'shift' | 'unshiftAll' | 'clear'>>;

/**
 * A FIFO queue in a ring buffer. An array's `shift` takes linear time, and an array that becomes empty frees its
 * storage, which these queues would do after almost every request.
 */
export class Deque<T> {
  size = 0;
  head: T | undefined = undefined;
  last: T | undefined = undefined;
  /** The length is a power of two. */
  #slots: (T | undefined)[] = new Array(INITIAL_CAPACITY).fill(undefined);
  #headSlot = 0;

  push(item: T): void {
    if (this.size === this.#slots.length) this.#reallocate(2 * this.size);
    this.#slots[(this.#headSlot + this.size++) & (this.#slots.length - 1)] = this.last = item;
    if (this.size === 1) this.head = item;
  }

  shift(): T | undefined {
    if (this.size === 0) return undefined;
    const item = this.head;
    this.#slots[this.#headSlot] = undefined;
    this.#headSlot = (this.#headSlot + 1) & (this.#slots.length - 1);
    this.head = this.#slots[this.#headSlot];
    if (--this.size > 0) return item;
    this.last = undefined;
    if (this.#slots.length > MAX_IDLE_CAPACITY) this.#reallocate(INITIAL_CAPACITY);
    return item;
  }

  /** Inserts items at the front, in the given order. */
  unshiftAll(items: readonly T[]): void {
    for (const item of [...items, ...this.clear()]) this.push(item);
  }

  /** Empties the queue and returns the removed items in order. */
  clear(): T[] {
    return Array.from({ length: this.size }, () => this.shift() as T);
  }

  *[Symbol.iterator](): IterableIterator<T> {
    for (let i = 0; i < this.size; i++) yield this.#slots[(this.#headSlot + i) & (this.#slots.length - 1)] as T;
  }

  #reallocate(capacity: number): void {
    this.#slots = [...this, ...new Array(capacity - this.size)];
    this.#headSlot = 0;
  }
}

export const EMPTY_LIST: readonly never[] = [];

/**
 * Returns the list with the item at its end. A list of two or more items is changed in place, so the caller must own
 * it and use only the result. Most lists of a request have one or two items, whereas the first `push` reserves
 * room for 17.
 */
export function append<T>(list: readonly T[], item: T): readonly T[] {
  if (list.length < 2) return list.length === 0 ? [item] : [list[0]!, item];
  (list as T[]).push(item);
  return list;
}

/** Returns a list of one item, with room for the five messages of a typical request. */
export function createList<T>(item: T): T[] {
  const list = [item, item, item, item, item];
  while (list.length > 1) list.pop();
  return list;
}
