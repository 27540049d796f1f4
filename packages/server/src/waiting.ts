// Small asynchronous helpers: an abortable sleep, polling with a timeout, a wake-up signal, and a queue.

import { setTimeout as timeout } from 'node:timers/promises';

/** Sleeps for `ms`, or until the signal is aborted. Never rejects. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await timeout(ms, undefined, signal ? { signal } : {}).catch(() => undefined);
}

/** Polls until `probe` returns a value other than null. Returns null on timeout. */
export async function poll<T>(
  probe: () => Promise<T | null> | T | null,
  timeoutMs: number,
  intervalMs: number,
): Promise<T | null> {
  const deadlineAtMs = performance.now() + timeoutMs;
  for (;;) {
    const result = await probe();
    if (result !== null || performance.now() > deadlineAtMs) return result;
    await sleep(intervalMs);
  }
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
