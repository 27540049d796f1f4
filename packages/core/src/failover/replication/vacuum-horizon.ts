// Decides when a session, prepared transaction or slot has held back VACUUM for long enough to raise an alarm.
// https://www.postgresql.org/docs/current/routine-vacuuming.html

/** Something that keeps VACUUM from removing the rows that were deleted since transaction `xid`. */
export interface HorizonHolder {
  /** Names the holder for an operator, such as "the prepared transaction 'x'". Unique on its server. */
  readonly description: string;
  /** True for a running session or a connected slot, which can be expected to move on without an operator. */
  readonly isActive: boolean;
  readonly xid: number;
  /** The number of transactions since `xid`. */
  readonly age: number;
}

/** A holder, and the monotonic time in milliseconds since which it has held the same transaction. */
export interface TrackedHorizonHolder extends HorizonHolder {
  readonly sinceMs: number;
}

const MINUTE_MS = 60_000;

/**
 * A holder raises the alarm when it reaches both values of any row. Active holders get more time, because a nightly
 * pg_dump is no reason to wake an operator.
 */
const THRESHOLDS = {
  active: [
    { age: 1000, heldMs: 60 * MINUTE_MS },
    { age: 10_000_000, heldMs: MINUTE_MS },
  ],
  inactive: [
    { age: 1000, heldMs: 10 * MINUTE_MS },
    { age: 10_000, heldMs: MINUTE_MS / 2 },
  ],
} as const;

/** Returns the `current` holders, each with the time since which it has not moved. */
export function trackHorizonHolders(
  previous: readonly TrackedHorizonHolder[],
  current: readonly HorizonHolder[],
  nowMs: number,
): readonly TrackedHorizonHolder[] {
  return current.map(holder => {
    const earlier = previous.find(({ description, xid }) => description === holder.description && xid === holder.xid);
    return { ...holder, sinceMs: earlier?.sinceMs ?? nowMs };
  });
}

/** Returns a sentence that names the oldest holder above a threshold, or null if there is none. */
export function describeHeldHorizon(holders: readonly TrackedHorizonHolder[], nowMs: number): string | null {
  const [oldest, ...others] = holders
    .filter(({ isActive, age, sinceMs }) =>
      THRESHOLDS[isActive ? 'active' : 'inactive'].some(limit => age >= limit.age && nowMs - sinceMs >= limit.heldMs),
    )
    .toSorted((a, b) => b.age - a.age);
  if (oldest === undefined) return null;
  const more = others.length === 0 ? '' : `, and by ${others.length} more`;
  return `VACUUM is held back by ${oldest.description} (${oldest.age} transactions old)${more}`;
}
