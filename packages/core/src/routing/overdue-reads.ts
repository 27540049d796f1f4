// Decides which unanswered reads leave their replica and run again on another server.
//
// A read stays while its backend is seen working. One that only waits for the disk, or whose replica does not answer,
// gets a second attempt, and the replica is blamed only if that attempt is quick. A replica that answers nothing at all
// loses a read once the wait has lasted as long as the work that the move discards.

import type { MemberId } from '../cluster/member.ts';

/** A read of which its client has seen nothing. Times are in milliseconds. */
export interface UnansweredRead {
  readonly member: MemberId;
  readonly ageMs: number;
  /** The mean duration of the statement's earlier executions, or null if there were none. */
  readonly usualMs: number | null;
  /** True if the read has already left another replica. */
  readonly wasMoved: boolean;
  /** True if the read waits for a table that a schema change has locked. */
  readonly waitsForLock: boolean;
  /** True if the read's backend has been seen working within `MIN_OVERDUE_MS`. */
  readonly isWorking: boolean;
}

export interface ReplicaCondition {
  /** True if replay has stopped, so that the locks that it holds or awaits will not be released soon. */
  readonly isReplayBlocked: boolean;
  /** See `isStalling`. */
  readonly isStalling: boolean;
  /** How long the replica has been silent (see `isSilent`), or 0 if it is not. */
  readonly silentMs: number;
}

/** A busy or throttled machine stalls for less, and the polls of an idle router are a little further apart. */
const MAX_SILENCE_MS = 180;

/**
 * Returns true if a replica has left a poll unanswered for too long. The evidence is another replica's answer to a
 * later poll, and not a timer, so that a pause of the router or a loss of its own network blames no replica.
 */
export const isSilent = (sentAtMs: number, roundTripMs: number, answeredPollSentAtMs: number): boolean =>
  answeredPollSentAtMs - sentAtMs >= MAX_SILENCE_MS + 2 * roundTripMs;

/** No read leaves a replica that answers polls for being slow before this time. */
export const MIN_OVERDUE_MS = 1_000;
const OVERDUE_FACTOR = 20;
/** The retry budget for each decision: a few reads to test a suspicion, and more to clear a replica that is sick. */
const MAX_TRIALS = 2;
const MAX_MOVES = 100;

/** Returns the reads to move. A `blocked` read says nothing about the health of its replica. */
export function chooseReadsToMove<Read extends UnansweredRead>(
  reads: readonly Read[],
  conditionOf: (member: MemberId) => ReplicaCondition,
): readonly { readonly read: Read; readonly cause: 'blocked' | 'overdue' }[] {
  const { stranded = [], others = [] } = Object.groupBy(reads, ({ member, ageMs }) =>
    ageMs < 2 * conditionOf(member).silentMs ? 'stranded' : 'others',
  );
  const blocked = others.filter(read => read.waitsForLock && conditionOf(read.member).isReplayBlocked);
  const overdue = others.filter(
    ({ member, ageMs, usualMs, waitsForLock, isWorking }) =>
      (!isWorking || conditionOf(member).isStalling) &&
      !waitsForLock &&
      ageMs >= Math.max(MIN_OVERDUE_MS, (usualMs ?? 0) * OVERDUE_FACTOR) &&
      (usualMs !== null || conditionOf(member).isStalling),
  );
  const stalled = overdue.filter(({ member }) => conditionOf(member).isStalling);
  const suspects = overdue.filter(({ member }) => !conditionOf(member).isStalling);
  // Overdue reads that are spread over the replicas are slow everywhere.
  const countOn = (member: MemberId): number => suspects.filter(read => read.member === member).length;
  const worst = [...new Set(suspects.map(({ member }) => member))].find(
    member => countOn(member) > 0.75 * suspects.length,
  );
  const trials = suspects.filter(({ member, wasMoved }) => member === worst && !wasMoved).slice(0, MAX_TRIALS);
  return [
    ...blocked.map(read => ({ read, cause: 'blocked' as const })),
    ...[...stranded, ...stalled, ...trials].map(read => ({ read, cause: 'overdue' as const })),
  ].slice(0, MAX_MOVES);
}

/** Returns true if the second attempt of an overdue read shows that its first replica was at fault. */
export const provesStall = (firstWaitMs: number, secondRunMs: number): boolean => secondRunMs < firstWaitMs / 4;
