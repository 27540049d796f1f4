// Rebuilds the cluster state after etcd has lost its data, from the copy that each member keeps on disk.
//
// The state's `rule` names the primary of the current term (election epoch) and its cohort (the synchronous standbys),
// and determines whose votes an election needs. The copy may be of any age, so its rule cannot be trusted. It is
// replaced by a rule that requires a vote from every member.

import type { ClusterState, MemberId } from '../cluster/index.ts';
import { getHighestTerm } from './model/view-queries.ts';
import { withStandbyLeader } from './standby/succession.ts';

/**
 * The primary named in the recovered rule. No member has this ID, so it never votes. With all members in the cohort and
 * `acks` 1, an election then needs the vote of every member.
 */
const UNKNOWN_PRIMARY: MemberId = 'nobodyisknown';

/**
 * How many terms and timelines are skipped after those in the copy. Absent members may already have used them, and two
 * histories with the same timeline number would be indistinguishable.
 */
const [TERM_GAP, TIMELINE_GAP] = [1000, 20];

/**
 * The data about the cluster that a member has stored on its disk: a copy of the state, and the highest term that the
 * member has promised (agreed to vote in). Both may be older than the last state in the store.
 */
export interface PersistedMemberState {
  /** The member's copy of the cluster state, or null if it has none. */
  readonly savedState: ClusterState | null;
  readonly promisedTerm: number;
}

/**
 * Returns the state with which to refill a lost store, given a copy of any age.
 *
 * The last primary and cohort are unknown, so the state starts an election that needs every member. The member with the
 * most advanced WAL then has every acknowledged commit. A standby cluster has no writes to lose, so `recoveringMember`
 * simply becomes its leader.
 */
export function createRecoveredState(
  savedState: ClusterState,
  recoveringMember: MemberId,
  wallMs: number,
): ClusterState {
  const state = {
    ...savedState,
    intent: null,
    paused: null,
    restarting: undefined,
    recoveredFromTerm: getHighestTerm(savedState),
  };
  const term = getHighestTerm(savedState) + TERM_GAP;
  const proposal = { term: term + 1, by: recoveringMember, trigger: 'operator', atMs: wallMs, noticedMs: 0 } as const;
  if (savedState.standby)
    return withStandbyLeader(
      { ...state, proposal },
      recoveringMember,
      'operator',
      `etcd was recovered from the copy of ${recoveringMember}.`,
      wallMs,
    );
  const cohort = Object.keys(savedState.members).sort();
  const timeline = estimateHighestTimeline({ savedState, promisedTerm: 0 }) + TIMELINE_GAP;
  return {
    ...state,
    rule: { term, primary: UNKNOWN_PRIMARY, cohort, acks: 1, timeline, established: false, before: [] },
    proposal,
  };
}

/**
 * Adds to a recovered state the members, terms and timelines that this member has on disk, but that were missing from
 * the copy used for the recovery. Each member does this before it votes. Returns `state` itself if there is nothing to
 * add, or if it is not a recovered state.
 */
export function mergeIntoRecoveredState(state: ClusterState, persisted: PersistedMemberState): ClusterState {
  const { rule, proposal } = state;
  const { savedState, promisedTerm } = persisted;
  if (
    rule?.primary !== UNKNOWN_PRIMARY ||
    proposal === null ||
    (savedState !== null && savedState.systemId !== state.systemId)
  )
    return state;
  const term = Math.max(rule.term, Math.max(promisedTerm, savedState === null ? 0 : getHighestTerm(savedState)) + 1);
  const missingMembers = Object.entries(savedState?.members ?? {}).filter(([id]) => !state.members[id]);
  const cohort = [...new Set([...rule.cohort, ...Object.keys(savedState?.members ?? {})])].sort();
  const generation = Math.max(state.secretsGeneration ?? 0, savedState?.secretsGeneration ?? 0);
  const mergedState = {
    ...state,
    members: { ...state.members, ...Object.fromEntries(missingMembers) },
    rule: { ...rule, term, cohort, timeline: Math.max(rule.timeline, estimateHighestTimeline(persisted)) },
    proposal: { ...proposal, term: Math.max(proposal.term, term + 1) },
    ...(generation > 0 && { secretsGeneration: generation }),
  };
  return JSON.stringify(mergedState) === JSON.stringify(state) ? state : mergedState;
}

/**
 * Returns an upper bound for the timeline numbers in use. One new timeline may have been allocated for each term after
 * that of the saved rule, not counting the terms that an earlier recovery skipped (`TERM_GAP`).
 */
function estimateHighestTimeline({ savedState, promisedTerm }: PersistedMemberState): number {
  if (!savedState?.rule) return 1;
  return (
    savedState.rule.timeline + ((Math.max(promisedTerm, getHighestTerm(savedState)) - savedState.rule.term) % TERM_GAP)
  );
}

/**
 * Returns a message that explains why the member must not trust this state, or null if it can. A state that contradicts
 * the member's own records may name a primary that lacks acknowledged commits.
 */
export function findConflictWithPersistedState(
  state: ClusterState,
  { savedState, promisedTerm }: PersistedMemberState,
): string | null {
  if (getHighestTerm(state) < promisedTerm) return `it has been in term ${promisedTerm}, which etcd does not know`;
  // A promised term of 0 means that the member no longer has data of the cluster in its saved state, so there is
  // nothing to conflict with.
  if (promisedTerm === 0 || !savedState?.rule || savedState.released) return null;
  if (savedState.systemId !== state.systemId || savedState.id !== state.id)
    return 'etcd holds another cluster of the same name';
  const termsSinceRecoveredCopy = getHighestTerm(savedState) - (state.recoveredFromTerm ?? Number.POSITIVE_INFINITY);
  if (termsSinceRecoveredCopy > 0 && termsSinceRecoveredCopy < TERM_GAP && !savedState.standby !== !state.standby)
    return `etcd was recovered from a copy that is older than the ${savedState.standby ? 'demotion' : 'promotion'} of the cluster`;
  return null;
}
