// Polling and timeout helpers on the monotonic clock.

import { setTimeout as delay } from 'node:timers/promises';

/** Milliseconds on the monotonic clock. */
export function monotonicMs(): number {
  return performance.now();
}

/**
 * Calls `probe` every `intervalMs` until it returns a non-null value, and returns that value. Returns null after
 * `timeoutMs`. The probe runs at least once unless `signal` is already aborted. Rejects if `signal` is aborted.
 */
export async function pollUntil<T>(
  probe: () => Promise<T | null>,
  options: { readonly intervalMs: number; readonly timeoutMs: number; readonly signal?: AbortSignal },
): Promise<T | null> {
  const deadlineAtMs = monotonicMs() + options.timeoutMs;
  for (;;) {
    options.signal?.throwIfAborted();
    const result = await probe();
    if (result !== null) return result;
    if (monotonicMs() + options.intervalMs > deadlineAtMs) return null;
    await delay(options.intervalMs, undefined, options.signal ? { signal: options.signal } : {});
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
