// Defines the quorum rule, the record in the cluster state that names the primary of a term (an election epoch) and the
// primary's synchronous standbys, called the cohort. Also defines which members must vote before that primary can be
// replaced.
//
// Failover is safe because any set of members that can elect a new primary overlaps with any set that can acknowledge a
// commit.

import { type Lsn, parseLsn } from './lsn.ts';
import type { MemberId } from './member.ts';

/**
 * A term's primary and its commit quorum, as in PostgreSQL's `ANY acks (cohort)`. With `acks` 0, commits wait for no
 * replica, and only the primary is certain to have every acknowledged commit.
 */
export interface CommitQuorum {
  readonly term: number;
  readonly primary: MemberId;
  /** The synchronous standbys, sorted by name. Never includes the primary. */
  readonly cohort: readonly MemberId[];
  /** Number of cohort members that must acknowledge a commit: from 0 to the size of the cohort. */
  readonly acks: number;
}

/** The authoritative record of which member is the primary. It changes only by compare-and-swap. */
export interface QuorumRule extends CommitQuorum {
  /**
   * The timeline that this term's primary writes. Timeline numbers are allocated through the store, so they are unique
   * and increase with the term. If PostgreSQL chose them, two promoted servers that never communicated could pick the
   * same number, and their histories would be indistinguishable.
   */
  readonly timeline: number;
  /**
   * True once `acks` members of the cohort have flushed the WAL up to the point where the primary was promoted. Until
   * then, the new cohort may lack commits of earlier terms, so an election must also satisfy the quorums in `before`.
   */
  readonly established: boolean;
  /**
   * The commit quorums of earlier terms that an election must still satisfy, oldest first. The list starts with the
   * last term whose rule had `established` set. Empty once `established` is true for this rule.
   */
  readonly before: readonly CommitQuorum[];
  /** Present while the cohort may lack acknowledged commits. See `failover/replication/protection.ts`. */
  readonly protectionGap?: ProtectionGap | undefined;
  /** Read it with `getDueSequenceAdvance`. It names its term, because a rule may be derived from an earlier one. */
  readonly sequenceAdvance?: { readonly term: number; readonly scope: SequenceAdvanceScope } | undefined;
  /** Read it with `getPromotionPoint`. It names its term for the same reason. */
  readonly promotion?:
    | { readonly term: number; readonly timeline: number; readonly lsn: string; readonly standbys: readonly MemberId[] }
    | undefined;
}

/** The end of the winner's WAL at its election, where the rule's timeline begins. */
export interface PromotionPoint {
  /** The timeline that ends here. */
  readonly timeline: number;
  readonly lsn: Lsn;
  /** The synchronous standbys whose WAL led to this point, so that each of their positions is on the new timeline. */
  readonly standbys: readonly MemberId[];
}

/**
 * Returns null unless the winner had replayed all its WAL, and its election was lossless and replaced an established
 * term. After another term, a later election may prefer a WAL that lacks some of the winner's (Raft paper, figure 8).
 */
export function getPromotionPoint({ term, promotion }: QuorumRule): PromotionPoint | null {
  return promotion?.term === term ? { ...promotion, lsn: parseLsn(promotion.lsn) } : null;
}

/**
 * The sequences that a new primary advances: `all`, or, if it has all WAL of its predecessor, only those that were
 * `copied` from a server that was drawing values from them.
 */
export type SequenceAdvanceScope = 'all' | 'copied';

/** A period in which a server ran with settings under which a commit is acknowledged too early. */
interface ProtectionGap {
  /** The settings and their servers, as in `fsync on n2`. */
  readonly settings: string;
  /** The end of the primary's WAL after the repair, as text. Absent until the repair. */
  readonly endLsn?: string | undefined;
}

/**
 * Returns true if the voters include the rule's primary, or include so many cohort members that the other cohort
 * members cannot supply `acks` acknowledgements.
 *
 * A voter accepts no more WAL from the rule's primary. Such a set of voters therefore prevents the primary from
 * acknowledging further commits, and at least one voter has every commit that was acknowledged.
 */
export function intersectsCommitQuorum(rule: CommitQuorum, voters: ReadonlySet<MemberId>): boolean {
  if (voters.has(rule.primary)) return true;
  if (rule.acks === 0) return false;
  const cohortVoterCount = rule.cohort.filter(id => voters.has(id)).length;
  return cohortVoterCount >= rule.cohort.length - rule.acks + 1;
}

/**
 * Returns true if these voters may elect a new primary. The voters must intersect the commit quorum of the current
 * rule. If `rule.established` is false, they must also intersect the quorums in `rule.before`, which are checked newest
 * first. The check stops at the first quorum whose primary is a voter, because that primary had all earlier
 * acknowledged commits when it was elected.
 */
export function hasElectionQuorum(rule: QuorumRule, voters: ReadonlySet<MemberId>): boolean {
  const quorums: readonly CommitQuorum[] = rule.established ? [rule] : [rule, ...rule.before.toReversed()];
  for (const quorum of quorums) {
    if (!intersectsCommitQuorum(quorum, voters)) return false;
    if (voters.has(quorum.primary)) return true;
  }
  return true;
}
