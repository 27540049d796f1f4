// The monotonic clock, an abortable sleep, polling and timeouts, a wake-up signal, and a queue.

import { setTimeout as timeout } from 'node:timers/promises';

/** Sleeps for `ms`, or until the signal is aborted. Never rejects. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await timeout(ms, undefined, signal ? { signal } : {}).catch(() => undefined);
}

/** Milliseconds on the monotonic clock. */
export function monotonicMs(): number {
  return performance.now();
}

/**
 * Calls `probe` every `intervalMs` until it returns a non-null value, and returns that value. Returns null after
 * `timeoutMs`. The probe runs at least once unless `signal` is already aborted. Rejects if `signal` is aborted.
 */
export async function pollUntil<T>(
  probe: () => Promise<T | null> | T | null,
  options: { readonly intervalMs: number; readonly timeoutMs: number; readonly signal?: AbortSignal },
): Promise<T | null> {
  const deadlineAtMs = monotonicMs() + options.timeoutMs;
  for (;;) {
    options.signal?.throwIfAborted();
    const result = await probe();
    if (result !== null) return result;
    if (monotonicMs() + options.intervalMs > deadlineAtMs) return null;
    await timeout(options.intervalMs, undefined, options.signal ? { signal: options.signal } : {});
  }
}

/** Returns the promise's value, or null if it takes longer than `timeoutMs`. */
export async function raceTimeout<T>(promise: Promise<T>, timeoutMs: number): Promise<T | null> {
  let timer: NodeJS.Timeout | undefined;
  const timedOut = new Promise<null>(resolve => {
    timer = setTimeout(() => resolve(null), timeoutMs);
  });
  return await Promise.race([promise, timedOut]).finally(() => clearTimeout(timer));
}

/** Waits for the promise, and returns false if it rejects. */
export function succeeds(promise: Promise<unknown>): Promise<boolean> {
  return promise.then(
    () => true,
    () => false,
  );
}

/** Wakes a single waiter. A notification that arrives while nothing is waiting is kept for the next `wait`. */
export class WakeSignal {
  #pending = false;
  #wake: (() => void) | null = null;

  notify(): void {
    this.#pending = true;
    this.#wake?.();
  }

  async wait(timeoutMs: number): Promise<'notified' | 'timeout'> {
    if (!this.#pending) {
      await new Promise<void>(resolve => {
        // The timer must not keep the process alive.
        const timer = setTimeout(resolve, timeoutMs).unref();
        this.#wake = () => {
          clearTimeout(timer);
          resolve();
        };
      });
      this.#wake = null;
    }
    const outcome = this.#pending ? 'notified' : 'timeout';
    this.#pending = false;
    return outcome;
  }
}

/** Runs asynchronous tasks one at a time, in the order of their submission. */
export class SerialQueue {
  #last: Promise<unknown> = Promise.resolve();

  /** Returns the task's result or error. A failure does not affect later tasks. */
  run<T>(task: () => Promise<T>): Promise<T> {
    const result = this.#last.then(task);
    this.#last = result.catch(() => undefined);
    return result;
  }

  /** Resolves when the tasks that were submitted so far have ended. */
  async drain(): Promise<void> {
    await this.#last;
  }
}

/**
 * Returns a function that runs `task`, one run at a time. Callers that arrive during a run share the next one, so each
 * gets the result of a run that began after its call.
 */
export function shareNextRun<T>(task: () => Promise<T>): () => Promise<T> {
  const queue = new SerialQueue();
  let next: Promise<T> | null = null;
  return () =>
    (next ??= queue.run(() => {
      next = null;
      return task();
    }));
}
