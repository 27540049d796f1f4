// A cache that is limited in bytes, and in which keys that occur only once cannot displace the others.
//
// A new entry waits in a small queue, and moves to the main queue if it is used again by the time it reaches the front.
// The hashes of those that were not are remembered, so that a key that returns later goes straight to the main queue.
// Source: Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023 (S3-FIFO).

/** Entries with the same hash are compared one by one, so a client could slow lookups down with crafted keys. */
const MAX_ENTRIES_PER_HASH = 8;
/** A power of two. */
const REMEMBERED_HASHES = 32_768;
const DEFAULT_MAX_BYTES = 16 * 1024 * 1024;
/** The share of the cache that new entries may take. */
const NEW_SHARE = 1 / 8;
/** Entries that leave this soon are mostly freed by the cheap collections of V8's young generation. */
const MAX_NEW_BYTES = 256 * 1024;

interface Slot<T> {
  readonly partition: number;
  readonly hash: number;
  readonly key: Uint8Array;
  readonly value: T;
  bytes: number;
  wasUsed: boolean;
  queue: Queue<T> | null;
  nextInQueue: Slot<T> | null;
  nextWithHash: Slot<T> | null;
}

class Queue<T> {
  bytes = 0;
  #first: Slot<T> | null = null;
  #last: Slot<T> | null = null;

  push(slot: Slot<T>): void {
    if (this.#last === null) this.#first = slot;
    else this.#last.nextInQueue = slot;
    this.#last = slot;
    slot.queue = this;
    slot.wasUsed = false;
    this.bytes += slot.bytes;
  }

  /** The queue must not be empty. */
  shift(): Slot<T> {
    const slot = this.#first as Slot<T>;
    this.#first = slot.nextInQueue;
    if (this.#first === null) this.#last = null;
    slot.nextInQueue = null;
    this.bytes -= slot.bytes;
    return slot;
  }
}

/**
 * Maps byte strings to values. Several users can share the limit, each with a partition of its own. Lookups compare the
 * whole key, because a hash collision would route one statement by the classification of another.
 */
export class SegmentedCache<T> {
  readonly #getMaxBytes: () => number;
  readonly #slotsByHash = new Map<number, Slot<T>>();
  readonly #new = new Queue<T>();
  readonly #main = new Queue<T>();
  #evictedHashes: Int32Array | null = null;
  #partitionCount = 0;

  /** A lower limit takes effect with the next entry. */
  constructor(getMaxBytes: () => number = () => DEFAULT_MAX_BYTES) {
    this.#getMaxBytes = getMaxBytes;
  }

  /** The sum of the sizes that were given for the entries. */
  get bytes(): number {
    return this.#new.bytes + this.#main.bytes;
  }

  addPartition(): number {
    return ++this.#partitionCount;
  }

  /** Returns the value whose key is `bytes[start..end)`, or null. `hash` comes from {@link hashKey}. */
  find(partition: number, hash: number, bytes: Uint8Array, start: number, end: number): T | null {
    for (let slot = this.#slotsByHash.get(hash) ?? null; slot !== null; slot = slot.nextWithHash) {
      const { key } = slot;
      if (slot.partition !== partition || key.length !== end - start) continue;
      let at = start;
      while (at < end && bytes[at] === key[at - start]) at++;
      if (at < end) continue;
      slot.wasUsed = true;
      return slot.value;
    }
    return null;
  }

  /** Adds a value that {@link find} did not find. `bytes` is the memory that the entry keeps in use. */
  add(partition: number, hash: number, key: Uint8Array, value: T, bytes: number): void {
    const nextWithHash = this.#slotsByHash.get(hash) ?? null;
    const slot = { partition, hash, key, value, bytes, wasUsed: false, queue: null, nextInQueue: null, nextWithHash };
    this.#slotsByHash.set(hash, slot);
    let last: Slot<T> | null = slot;
    for (let count = 1; count < MAX_ENTRIES_PER_HASH && last !== null; count++) last = last.nextWithHash;
    if (last !== null) last.nextWithHash = null;
    (this.#evictedHashes?.[hash & (REMEMBERED_HASHES - 1)] === hash ? this.#main : this.#new).push(slot);
    this.#evict();
  }

  /** Records the new size of a value, if that is still cached. */
  resize(hash: number, value: T, bytes: number): void {
    let slot = this.#slotsByHash.get(hash) ?? null;
    while (slot !== null && slot.value !== value) slot = slot.nextWithHash;
    if (slot === null) return;
    (slot.queue as Queue<T>).bytes += bytes - slot.bytes;
    slot.bytes = bytes;
    this.#evict();
  }

  #evict(): void {
    const maxBytes = this.#getMaxBytes();
    const maxNewBytes = Math.min(maxBytes * NEW_SHARE, MAX_NEW_BYTES);
    while (this.#new.bytes > maxNewBytes) {
      const slot = this.#new.shift();
      if (slot.wasUsed) this.#main.push(slot);
      else this.#remove(slot);
    }
    while (this.#main.bytes > maxBytes - maxNewBytes) {
      const slot = this.#main.shift();
      if (slot.wasUsed) this.#main.push(slot);
      else this.#remove(slot);
    }
  }

  #remove(slot: Slot<T>): void {
    const { hash, nextWithHash } = slot;
    (this.#evictedHashes ??= new Int32Array(REMEMBERED_HASHES))[hash & (REMEMBERED_HASHES - 1)] = hash;
    let previous = this.#slotsByHash.get(hash) ?? null;
    if (previous === slot) {
      if (nextWithHash === null) this.#slotsByHash.delete(hash);
      else this.#slotsByHash.set(hash, nextWithHash);
      return;
    }
    while (previous !== null && previous.nextWithHash !== slot) previous = previous.nextWithHash;
    if (previous !== null) previous.nextWithHash = nextWithHash;
  }
}

/** Returns the FNV-1a hash of a partition and `bytes[start..end)`, in the 30 bits that V8 stores without allocating. */
export function hashKey(partition: number, bytes: Uint8Array, start: number, end: number): number {
  let hash = Math.imul(0x811c9dc5 ^ partition, 0x01000193);
  for (let at = start; at < end; at++) hash = Math.imul(hash ^ (bytes[at] as number), 0x01000193);
  return hash >>> 2;
}
