// Checks the history of clients that coordinate through locks and notifications. Every check accepts whatever a single
// server could show, including one that crashes and restarts. All times come from one monotonic clock.

export const LOCK_KINDS = ['session advisory', 'transaction advisory', 'table', 'row'] as const;
export type LockKind = (typeof LOCK_KINDS)[number];

/**
 * A period in which a client provably held an exclusive lock. A server that restarts takes a lock away before its
 * client can know, so the period does not extend to the error that the client eventually gets.
 */
export interface LockHold {
  readonly lock: LockKind;
  readonly client: string;
  /** When the client learned that it had the lock. */
  readonly fromMs: number;
  /** When the client sent the last statement that succeeded in the same transaction, or for a session lock, session. */
  readonly untilMs: number;
}

/** A value that a transaction drew from a sequence while it held a lock that all such transactions take. */
export interface DrawnId {
  readonly id: number;
  readonly commitSentAtMs: number;
  /** When the COMMIT was acknowledged, or null if it was not. After a crash, a server may reissue such an ID. */
  readonly committedAtMs: number | null;
}

/** A notification whose commit was acknowledged. */
export interface CommittedNotification {
  readonly payload: string;
  readonly sentAtMs: number;
  readonly committedAtMs: number;
}

/** One connection of a listener. */
export interface ListenerConnection {
  /** When LISTEN was acknowledged. */
  readonly listeningAtMs: number;
  readonly received: readonly string[];
  /** True if the connection was still open at the end, after the last notification had had time to arrive. */
  readonly stayedOpen: boolean;
}

export interface CoordinationHistory {
  readonly holds: readonly LockHold[];
  readonly ids: readonly DrawnId[];
  readonly notifications: readonly CommittedNotification[];
  readonly listeners: readonly ListenerConnection[];
}

export interface CoordinationViolations {
  /** Periods in which two clients held the same lock. */
  readonly sharedLocks: readonly string[];
  /** IDs that two committed transactions drew. */
  readonly repeatedIds: readonly number[];
  /** IDs that were committed after a higher one. A reader that follows the IDs would skip them. */
  readonly lateIds: readonly string[];
  /** Notifications that a listener missed although its connection outlasted them. */
  readonly missedNotifications: readonly string[];
}

/** Pure. */
export function checkCoordination(history: CoordinationHistory): CoordinationViolations {
  const committed = history.ids.flatMap(({ committedAtMs, ...id }) =>
    committedAtMs === null ? [] : [{ ...id, committedAtMs }],
  );
  const seen = new Set<number>();
  return {
    sharedLocks: LOCK_KINDS.flatMap(kind => findOverlaps(history.holds.filter(({ lock }) => lock === kind))),
    repeatedIds: committed.map(({ id }) => id).filter(id => seen.size === seen.add(id).size),
    lateIds: committed.flatMap(({ id, commitSentAtMs }) => {
      const earlier = committed.find(other => other.id > id && other.committedAtMs < commitSentAtMs);
      return earlier === undefined ? [] : [`${id} after ${earlier.id}`];
    }),
    missedNotifications: history.listeners.flatMap((listener, i) =>
      findMissed(listener, history.notifications).map(payload => `connection ${i} missed ${payload}`),
    ),
  };
}

function findOverlaps(holds: readonly LockHold[]): readonly string[] {
  const overlaps: string[] = [];
  let longest: LockHold | undefined;
  for (const hold of holds.toSorted((a, b) => a.fromMs - b.fromMs)) {
    if (longest !== undefined && hold.fromMs < longest.untilMs && hold.fromMs < hold.untilMs)
      overlaps.push(`${hold.lock} lock: ${longest.client} and ${hold.client} at ${Math.round(hold.fromMs)} ms`);
    if (longest === undefined || hold.untilMs > longest.untilMs) longest = hold;
  }
  return overlaps;
}

/**
 * A server delivers notifications in commit order. A connection that was closed may therefore lack the last ones, but
 * none that committed before another that it did receive.
 */
function findMissed(
  { listeningAtMs, received, stayedOpen }: ListenerConnection,
  notifications: readonly CommittedNotification[],
): readonly string[] {
  const payloads = new Set(received);
  const openUntilMs = stayedOpen
    ? Number.POSITIVE_INFINITY
    : notifications.reduce((last, n) => (payloads.has(n.payload) ? Math.max(last, n.sentAtMs) : last), 0);
  return notifications
    .filter(n => n.sentAtMs > listeningAtMs && n.committedAtMs < openUntilMs && !payloads.has(n.payload))
    .map(({ payload }) => payload);
}
