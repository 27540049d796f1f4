// The archive's times come from wall clocks, which can be wrong for a while. Only the order of the WAL and the order in
// which the backups were taken are certain.

/** Concurrent commits reach the WAL slightly out of order, and the clocks of two machines differ slightly. */
const CLOCK_TOLERANCE_MS = 2000;

/** Returns true if two times, in the order in which they were read, show that the clock was set back between them. */
export function wasClockSetBack(firstMs: number, secondMs: number): boolean {
  return secondMs < firstMs - CLOCK_TOLERANCE_MS;
}

/** Returns true if work that was last done at `lastMs` is due again. A time in the future says nothing, so it is. */
export function isPeriodicWorkDue(lastMs: number, intervalMs: number, nowMs: number): boolean {
  return nowMs - lastMs >= intervalMs || wasClockSetBack(lastMs, nowMs);
}

/** Rounds the earliest restorable time for display. Rounded down, it would name a time that cannot be restored. */
export const roundUpToSecond = (ms: number): number => Math.ceil(ms / 1000) * 1000;
