// Rebuilds the cluster state after etcd has lost its data, from the copy that each member keeps on disk.
//
// The state's `rule` names the primary of the current term (election epoch) and its cohort (the synchronous standbys),
// and determines whose votes an election needs. The copy may be of any age, so its rule cannot be trusted. The
// recovered state gets a new rule that requires a vote from every member.

import { type ClusterState, isSystemOfUpgrade, type MemberId } from '../cluster/index.ts';
import { buildStateWithNewStandbyLeader } from './model/standby-term.ts';
import { getHighestTerm } from './model/view-queries.ts';
import { isSameSyncQuorum } from './replication/cohort-plan.ts';

/**
 * The placeholder for the primary in the recovered rule. No member has this ID, so the primary's vote never arrives.
 * With all members in the cohort and `acks` (the acknowledgements per commit) set to 1, an election then needs the vote
 * of every member.
 */
const UNKNOWN_PRIMARY: MemberId = 'nobodyisknown';

/**
 * How many term and timeline numbers the recovery skips beyond those in the copy. Absent members may already have used
 * the skipped numbers, and two histories with the same timeline number would be indistinguishable.
 */
const [TERM_GAP, TIMELINE_GAP] = [1000, 20];

/**
 * The data about the cluster that a member has stored on its disk: a copy of the state, and the highest term that the
 * member has promised (agreed to vote in). Both may be older than the last state in the store.
 */
export interface PersistedMemberState {
  /** The member's copy of the cluster state, or null if it has none. */
  readonly savedState: ClusterState | null;
  /** The store's revision of `savedState`, if the copy names it. */
  readonly savedRevision?: number;
  readonly promisedTerm: number;
}

/**
 * Returns the state to write to the empty store, given a copy of any age.
 *
 * The last primary and cohort are unknown, so the state starts an election that needs every member's vote. The voter
 * with the most advanced WAL is then certain to have every acknowledged commit. A standby cluster has no writes to
 * lose, so `recoveringMember` simply becomes its leader.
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
  const cause = 'etcd lost its data and was recovered';
  const proposal = {
    term: term + 1,
    by: recoveringMember,
    trigger: 'operator',
    atMs: wallMs,
    noticedMs: 0,
    cause,
  } as const;
  if (savedState.standby)
    return buildStateWithNewStandbyLeader(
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
 * Merges what this member has stored on disk into a recovered state. The member may know of members, terms and
 * timelines that were missing from the copy used for the recovery. Each member merges before it votes. Returns `state`
 * itself if there is nothing to add, or if `state` did not come from a recovery.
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
  const secretsGeneration = Math.max(state.secretsGeneration ?? 0, savedState?.secretsGeneration ?? 0);
  const mergedState = {
    ...state,
    members: { ...state.members, ...Object.fromEntries(missingMembers) },
    rule: { ...rule, term, cohort, timeline: Math.max(rule.timeline, estimateHighestTimeline(persisted)) },
    proposal: { ...proposal, term: Math.max(proposal.term, term + 1) },
    ...(secretsGeneration > 0 && { secretsGeneration }),
  };
  return JSON.stringify(mergedState) === JSON.stringify(state) ? state : mergedState;
}

/**
 * Returns an upper bound for the timeline numbers in use. Each term after the saved rule's term may have allocated one
 * new timeline. Terms that an earlier recovery skipped (`TERM_GAP`) are not counted.
 */
function estimateHighestTimeline({ savedState, promisedTerm }: PersistedMemberState): number {
  if (!savedState?.rule) return 1;
  return (
    savedState.rule.timeline + ((Math.max(promisedTerm, getHighestTerm(savedState)) - savedState.rule.term) % TERM_GAP)
  );
}

/**
 * Returns a message that explains why the member must not trust `state`, or null if there is no conflict. A state that
 * contradicts the member's own records may name a primary that lacks acknowledged commits.
 *
 * @param revision The store's revision of `state`.
 */
export function findConflictWithPersistedState(
  state: ClusterState,
  { savedState, savedRevision = 0, promisedTerm }: PersistedMemberState,
  revision: number,
): string | null {
  if (getHighestTerm(state) < promisedTerm) return 'it has seen a later failover or switchover than etcd has on record';
  // There is nothing to conflict with if the member no longer has the saved cluster's data (`promisedTerm` is 0), or
  // if that cluster never had a primary.
  if (promisedTerm === 0 || !savedState?.rule) return null;
  const hasMissedUpgrade =
    isSystemOfUpgrade(state.upgrade, savedState.systemId) &&
    (savedState.upgrade?.sequence ?? 0) < state.upgrade!.sequence;
  if ((savedState.systemId !== state.systemId && !hasMissedUpgrade) || savedState.id !== state.id)
    return 'etcd holds another cluster of the same name';
  // An election among former synchronous standbys would lose the commits that only their successors have.
  if (
    revision < savedRevision &&
    state.rule?.term === savedState.rule.term &&
    !isSameSyncQuorum(state.rule, savedState.rule)
  )
    return 'it has seen a later change of the synchronous standbys than etcd has on record';
  const termsSinceRecoveredCopy = getHighestTerm(savedState) - (state.recoveredFromTerm ?? Number.POSITIVE_INFINITY);
  if (termsSinceRecoveredCopy > 0 && termsSinceRecoveredCopy < TERM_GAP && !savedState.standby !== !state.standby)
    return `etcd was recovered from a copy that is older than the ${savedState.standby ? 'demotion' : 'promotion'} of the cluster`;
  return null;
}
