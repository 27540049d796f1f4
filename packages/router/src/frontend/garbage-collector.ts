// Returns the memory of large requests to the system. V8 collects old buffers only when more are allocated, so a router
// would otherwise keep those of its last uploads for as long as it gets only small requests.

import { performance } from 'node:perf_hooks';

/** Smaller buffers are usually freed by the next minor collection. */
export const MIN_GARBAGE_BYTES: number = 1024 * 1024;
const MAX_GARBAGE_BYTES = 32 * 1024 * 1024;
/** A collection stops all clients of the worker, so the next one waits for this multiple of its duration. */
const BACKOFF_FACTOR = 10;

/** Starts a collection when enough large requests have ended. It has no effect without `--expose-gc`. */
export class GarbageCollector {
  #garbageBytes = 0;
  #nextAtMs = 0;
  #timer: NodeJS.Timeout | null = null;

  recordFreed(bytes: number): void {
    if (bytes >= MIN_GARBAGE_BYTES) this.#garbageBytes += bytes;
    if (this.#garbageBytes < MAX_GARBAGE_BYTES || this.#timer !== null) return;
    this.#timer = setTimeout(() => this.#collect(), Math.max(0, this.#nextAtMs - performance.now())).unref();
  }

  #collect(): void {
    const startedAtMs = performance.now();
    globalThis.gc?.();
    this.#nextAtMs = performance.now() + BACKOFF_FACTOR * (performance.now() - startedAtMs);
    this.#garbageBytes = 0;
    this.#timer = null;
  }
}
