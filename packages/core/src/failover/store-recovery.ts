// Rebuilds the cluster state after etcd has lost its data, from the copy that each member keeps on disk.
//
// The state's `rule` names the primary of the current term (election epoch) and its cohort (the synchronous standbys), and determines whose votes an election needs. The copy may be of any age, so its rule cannot be trusted. It is replaced by a rule that requires a vote from every member.

import type { ClusterState, MemberId } from '../cluster/index.ts';
import { getHighestTerm } from './model/view-queries.ts';
import { withStandbyLeader } from './standby/succession.ts';

/** The primary named in the recovered rule. No member has this ID, so it never votes. With all members in the cohort and `acks` 1, an election then needs the vote of every member. */
const UNKNOWN_PRIMARY: MemberId = 'nobodyisknown';

/**
 * How many terms and timelines are skipped after those in the copy. Absent members may already have used them, and two
 * histories with the same timeline number would be indistinguishable.
 */
const [TERM_GAP, TIMELINE_GAP] = [1000, 20];

/** The data about the cluster that a member has stored on its disk: a copy of the state, and the highest term that the member has promised (agreed to vote in). Both may be older than the last state in the store. */
export interface PersistedMemberState {
  /** The member's copy of the cluster state, or null if it has none. */
  readonly copy: ClusterState | null;
  readonly promisedTerm: number;
}

/**
 * Returns the state with which to refill a lost store, given a copy of any age.
 *
 * The last primary and cohort are unknown, so the state starts an election that needs every member. The member with the most advanced WAL then has every acknowledged commit. A standby cluster has no writes to lose, so `recoveringMember` simply becomes its leader.
 */
export function createRecoveredState(copy: ClusterState, by: MemberId, wallMs: number): ClusterState {
  const state = { ...copy, intent: null, paused: null, restarting: undefined, recoveredFromTerm: getHighestTerm(copy) };
  const term = getHighestTerm(copy) + TERM_GAP;
  const proposal = { term: term + 1, by, trigger: 'operator', atMs: wallMs, noticedMs: 0 } as const;
  if (copy.standby)
    return withStandbyLeader(
      { ...state, proposal },
      by,
      'operator',
      `etcd was recovered from the copy of ${by}.`,
      wallMs,
    );
  const cohort = Object.keys(copy.members).sort();
  const timeline = estimateHighestTimeline({ copy, promisedTerm: 0 }) + TIMELINE_GAP;
  return {
    ...state,
    rule: { term, primary: UNKNOWN_PRIMARY, cohort, acks: 1, timeline, established: false, before: [] },
    proposal,
  };
}

/** Adds to a recovered state the members, terms and timelines that this member has on disk, but that were missing from the copy used for the recovery. Each member does this before it votes. Returns `state` itself if there is nothing to add, or if it is not a recovered state. */
export function mergeIntoRecoveredState(state: ClusterState, persisted: PersistedMemberState): ClusterState {
  const { rule, proposal } = state;
  const { copy, promisedTerm } = persisted;
  if (rule?.primary !== UNKNOWN_PRIMARY || proposal === null || (copy !== null && copy.systemId !== state.systemId))
    return state;
  const term = Math.max(rule.term, Math.max(promisedTerm, copy === null ? 0 : getHighestTerm(copy)) + 1);
  const missingMembers = Object.entries(copy?.members ?? {}).filter(([id]) => !state.members[id]);
  const cohort = [...new Set([...rule.cohort, ...Object.keys(copy?.members ?? {})])].sort();
  const generation = Math.max(state.secretsGeneration ?? 0, copy?.secretsGeneration ?? 0);
  const next = {
    ...state,
    members: { ...state.members, ...Object.fromEntries(missingMembers) },
    rule: { ...rule, term, cohort, timeline: Math.max(rule.timeline, estimateHighestTimeline(persisted)) },
    proposal: { ...proposal, term: Math.max(proposal.term, term + 1) },
    ...(generation > 0 && { secretsGeneration: generation }),
  };
  return JSON.stringify(next) === JSON.stringify(state) ? state : next;
}

/** Returns an upper bound for the timeline numbers in use. One new timeline may have been allocated for each term after that of the saved rule, not counting the terms that an earlier recovery skipped (`TERM_GAP`). */
function estimateHighestTimeline({ copy, promisedTerm }: PersistedMemberState): number {
  if (!copy?.rule) return 1;
  return copy.rule.timeline + ((Math.max(promisedTerm, getHighestTerm(copy)) - copy.rule.term) % TERM_GAP);
}

/**
 * Returns a message that explains why the member must not trust this state, or null if it can. A state that contradicts
 * the member's own records may name a primary that lacks acknowledged commits.
 */
export function findStateContradiction(
  state: ClusterState,
  { copy, promisedTerm }: PersistedMemberState,
): string | null {
  if (getHighestTerm(state) < promisedTerm) return `it has been in term ${promisedTerm}, which etcd does not know`;
  // A promised term of 0 means that the member no longer has data of the cluster in its saved state, so there is nothing to conflict with.
  if (promisedTerm === 0 || !copy?.rule || copy.released) return null;
  if (copy.systemId !== state.systemId || copy.id !== state.id) return 'etcd holds another cluster of the same name';
  const laterTerms = getHighestTerm(copy) - (state.recoveredFromTerm ?? Number.POSITIVE_INFINITY);
  if (laterTerms > 0 && laterTerms < TERM_GAP && !copy.standby !== !state.standby)
    return `etcd was recovered from a copy that is older than the ${copy.standby ? 'demotion' : 'promotion'} of the cluster`;
  return null;
}
