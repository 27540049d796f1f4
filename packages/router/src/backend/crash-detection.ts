// Determines whether a lost connection belonged to the backend that crashed its server.
//
// When a backend crashes or is killed for lack of memory, PostgreSQL terminates all other sessions with a 57P02 notice
// (quickdie() in postgres.c). The crashed backend itself closes silently, without any error message. The statement that
// it was running may have caused the crash, so retrying that statement could crash another server too.

import { performance } from 'node:perf_hooks';
import { getServerKey, type IdentifiedAddress } from '@understudy/core/routing';
import { LRUCache } from 'lru-cache';

const MAX_ADDRESSES = 1_000;
/** Time of the last crash notice, by server. */
const crashNoticeTimes = new LRUCache<string, number>({ max: MAX_ADDRESSES });
/**
 * Times at which connections closed without an error message, by server. If several close at once, the whole
 * server went down, not a single backend.
 */
const silentCloseTimes = new LRUCache<string, number[]>({ max: MAX_ADDRESSES });

const crashListeners = new Set<(server: IdentifiedAddress) => void>();

/** After a backend crashes, the server's other sessions receive their crash notice within this time. */
const CRASH_WINDOW_MS = 250;
const POLL_INTERVAL_MS = 10;

/**
 * Calls `listener` whenever the way in which connections end suggests that their server has crashed. One crash may
 * cause many calls. Returns a function that ends the subscription.
 */
export function subscribeToServerCrashes(listener: (server: IdentifiedAddress) => void): () => void {
  crashListeners.add(listener);
  return () => void crashListeners.delete(listener);
}

/** Servers whose crash is about to be reported to the listeners. */
const unreportedCrashes = new Set<string>();

/** Reports a crash to the listeners, once the connections that end in this event loop iteration have been handled. */
export function reportServerCrash(server: IdentifiedAddress): void {
  const key = getServerKey(server);
  if (unreportedCrashes.has(key)) return;
  unreportedCrashes.add(key);
  setImmediate(() => {
    unreportedCrashes.delete(key);
    for (const listener of crashListeners) listener(server);
  });
}

/** Records that a session was notified of another backend's crash. */
export function recordBackendCrashNotice(server: IdentifiedAddress): void {
  crashNoticeTimes.set(getServerKey(server), performance.now());
  reportServerCrash(server);
}

/** Records that a connection closed without an error message. Returns true if another one has just done so too. */
export function recordSilentClose(server: IdentifiedAddress): boolean {
  const now = performance.now();
  const recentTimes = (silentCloseTimes.get(getServerKey(server)) ?? []).filter(
    closedAtMs => now - closedAtMs < CRASH_WINDOW_MS,
  );
  silentCloseTimes.set(getServerKey(server), [...recentTimes, now]);
  return recentTimes.length > 0;
}

/**
 * Resolves to true if the connection that closed without an error message at `closedAtMs` (monotonic clock) belonged to
 * a backend that crashed.
 *
 * @param hasNewPrimary Returns true if another server now accepts writes as the primary. The wait for a crash notice
 *   then ends early: a failover takes longer than the delivery of a notice, so any notice would already have arrived.
 */
export async function didBackendCrash(
  server: IdentifiedAddress,
  closedAtMs: number,
  hasNewPrimary: () => boolean,
): Promise<boolean> {
  const key = getServerKey(server);
  for (let polls = 0; ; polls++) {
    if ((crashNoticeTimes.get(key) ?? 0) > closedAtMs - CRASH_WINDOW_MS) return true;
    const silentCloses = (silentCloseTimes.get(key) ?? []).filter(
      otherMs => Math.abs(otherMs - closedAtMs) < CRASH_WINDOW_MS,
    ).length;
    // Ignore `hasNewPrimary` on the first two polls. If this process was stalled, crash notices may still be waiting
    // unread on its other connections.
    if (silentCloses > 1 || (polls > 1 && hasNewPrimary()) || performance.now() - closedAtMs > CRASH_WINDOW_MS)
      return false;
    await new Promise(resolve => setTimeout(resolve, POLL_INTERVAL_MS));
  }
}
