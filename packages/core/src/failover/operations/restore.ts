// The cluster state after an in-place restore.
//
// On one machine, the data of all members is replaced at once, and the cluster bootstraps again. On several machines,
// one compare-and-swap gives the current primary a new term on the restored data's timeline. That needs no votes: the
// primary alone is an election quorum, and it must stop before its data can be swapped. The other members then find
// that their WAL has diverged, and are rewound or cloned. Until then, `restoredTimeline` keeps them out of elections.

import {
  type ClusterState,
  MAX_TERM_RECORDS,
  type MemberId,
  type TermRecord,
  UnderstudyError,
} from '../../cluster/index.ts';
import { getHighestTerm, isElectionInProgress } from '../model/view-queries.ts';
import { chooseInitialSyncQuorum } from '../replication/cohort.ts';

/** The fields that describe work on the replaced data. All other fields survive a restore, including unknown ones. */
const NO_PENDING_WORK = {
  intent: null,
  creation: undefined,
  restarting: undefined,
  slotHandover: undefined,
  crashRestart: undefined,
  collations: {},
} as const;

/** Returns the state of a stopped single-machine cluster in which only one member has data, the restored data. */
export function resetStateForRestore(state: ClusterState, systemId: string): ClusterState {
  const noPrimary = { proposal: null, rule: null, history: [], paused: null, standby: undefined };
  return { ...state, ...NO_PENDING_WORK, ...noPrimary, promotedFrom: undefined, systemId };
}

/** Throws `restore-refused` or `cluster-paused` unless `member` may restore its multi-machine cluster now. */
export function requireRestorableByMember(state: ClusterState, member: MemberId): void {
  const { rule } = state;
  const refusal = (why: string): UnderstudyError => new UnderstudyError('restore-refused', { why });
  if (state.paused) throw new UnderstudyError('cluster-paused');
  if (state.standby) throw refusal('it is a standby cluster');
  if (!rule?.established || isElectionInProgress(state)) throw refusal('a failover or switchover is in progress');
  if (rule.primary !== member)
    throw refusal(
      `${member} is not the primary. Run the command on the machine of ${rule.primary}, or first run \`understudy switchover --to ${member}\``,
    );
}

/**
 * Returns the state in which `member` is the primary of a new term, with restored data on `timeline`. Throws like
 * `requireRestorableByMember`, also if failovers have meanwhile brought the cluster to that timeline.
 */
export function beginRestoredTerm(state: ClusterState, data: ReplacedData): ClusterState {
  requireRestorableByMember(state, data.member);
  if (state.rule!.timeline >= data.timeline)
    throw new UnderstudyError('restore-refused', { why: 'its primary has changed too often meanwhile' });
  const cause = 'the cluster was restored to an earlier point in time';
  return { ...beginTermWithReplacedData(state, data, 'restore', cause), restoredTimeline: data.timeline };
}

interface ReplacedData {
  readonly member: MemberId;
  readonly timeline: number;
  readonly atMs: number;
}

/** Makes `member` the primary of a new term without an election. `cause` is a clause for the history. */
export function beginTermWithReplacedData(
  state: ClusterState,
  { member, timeline, atMs }: ReplacedData,
  trigger: 'upgrade' | 'rollback' | 'restore',
  cause: string,
): ClusterState {
  const term = getHighestTerm(state) + 1;
  const record: TermRecord = {
    term,
    primary: member,
    timeline,
    trigger,
    reason: `At an operator's request, ${cause}.`,
    cause,
    // pg_upgrade converts a primary that has shut down cleanly. The other two go back to earlier data.
    isLossless: trigger === 'upgrade',
    detectMs: null,
    raisedAtMs: atMs,
    electedAtMs: atMs,
    promotedAtMs: atMs,
    establishedAtMs: atMs,
    lostBytes: 0,
  };
  return {
    ...state,
    ...NO_PENDING_WORK,
    proposal: { term, by: member, trigger, atMs, noticedMs: 0 },
    rule: { term, primary: member, ...chooseInitialSyncQuorum(state, member), timeline, established: true, before: [] },
    history: [...state.history, record].slice(-MAX_TERM_RECORDS),
  };
}
