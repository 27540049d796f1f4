// Small asynchronous helpers: an abortable sleep, polling with a timeout, and a wake-up signal.

import { setTimeout as timeout } from 'node:timers/promises';

/** Sleeps for `ms`, or until the signal is aborted. Never rejects. */
export async function pause(ms: number, signal?: AbortSignal): Promise<void> {
  await timeout(ms, undefined, signal ? { signal } : {}).catch(() => undefined);
}

/** Polls until `probe` returns a value other than null. Returns null on timeout. */
export async function poll<T>(ask: () => Promise<T | null> | T | null, deadlineMs: number, everyMs: number): Promise<T | null> {
  const until = performance.now() + deadlineMs;
  for (;;) {
    const answer = await ask();
    if (answer !== null || performance.now() > until) return answer;
    await pause(everyMs);
  }
}

/** Wakes a single waiter. A notification that arrives while nothing is waiting is kept for the next `wait`. */
export class Doorbell {
  #rung = false;
  #wake: (() => void) | null = null;

  ring(): void {
    this.#rung = true;
    this.#wake?.();
  }

  async wait(limitMs: number): Promise<'ring' | 'silence'> {
    if (!this.#rung) {
      await new Promise<void>(resolve => {
        // The timer must not keep the process alive.
        const timer = setTimeout(resolve, limitMs).unref();
        this.#wake = () => {
          clearTimeout(timer);
          resolve();
        };
      });
      this.#wake = null;
    }
    const outcome = this.#rung ? 'ring' : 'silence';
    this.#rung = false;
    return outcome;
  }
}
