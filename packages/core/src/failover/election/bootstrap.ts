// Bootstraps a cluster whose state has no `rule` yet, so no primary is recorded. The member that has the data claims
// the task by proposing an election term in the store, and records itself as the first primary. The other members then
// clone it. If no member has data, the first one runs initdb, but only if `state.creation` asks for an empty cluster.

import type { ClusterState, MemberId, MemberReport, QuorumRule } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBecomePrimary,
  createDecision,
  createStateChangeDecision,
  getHighestTerm,
  getLocalMemberReport,
  getMemberReport,
  hasForeignSystemId,
  isMemberLive,
} from '../model/view-queries.ts';
import { chooseInitialSyncQuorum } from '../replication/cohort.ts';
import { shouldBeSyncStandby } from '../replication/zones.ts';

/**
 * Returns this member's next bootstrap step. Does nothing if the agent has not synchronized with the store recently,
 * because the cluster may have got a primary meanwhile.
 */
export function bootstrapCluster(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const { state } = view;
  if (report === null || nowMs - view.storeSyncedAtMs > view.config.leaseMs) return [];
  const membersWithData = listMembersWithData(view, nowMs);
  if (membersWithData.length > 1 && membersWithData.includes(view.self))
    return [createAlarmDecision('several-data-directories', { members: membersWithData.join(', ') })];
  const ids = Object.keys(state.members).sort();
  const reporting = ids.filter(id => isMemberLive(view, id, nowMs) && !getMemberReport(view, id)?.isUnreadable);
  const expected = state.creation === undefined ? 1 : Math.max(state.creation.members, ids.length);
  // Agents start at slightly different times, which is no reason for an alarm.
  const isOverdue = nowMs - view.local.startedAtMs > view.config.replicaTimeoutMs;
  if (reporting.length < expected)
    return isOverdue ? [createAlarmDecision('creation-waits', { reporting: reporting.join(', '), expected })] : [];
  if (membersWithData.length === 0 && state.creation?.initdb !== true)
    return isOverdue ? [createAlarmDecision('initial-data-missing')] : [];
  // A claim never passes to a member without data, because the claimant may be running initdb.
  const chosen = membersWithData[0] ?? state.proposal?.by ?? ids.find(id => canBecomePrimary(state.members[id]));
  if (chosen !== view.self) return [];
  if (state.proposal?.by !== view.self)
    return claimBootstrap(view, `The cluster has no primary yet. ${view.self} is being set up as the first one.`);
  const { server } = report;
  if (server.kind === 'absent')
    return [
      createDecision({ kind: 'initdb' }, 'The cluster is new, and this member comes first: create its data directory.'),
    ];
  if (server.kind !== 'stopped' || report.systemId === null) return [];
  const nextState = withFirstPrimary(state, {
    primary: view.self,
    copies: [],
    systemId: report.systemId,
    timeline: server.timeline,
    wallMs: view.wallMs,
  });
  return [
    createStateChangeDecision(nextState, `${view.self} is the first primary of the cluster.`, {
      systemId: report.systemId,
      timeline: server.timeline,
    }),
  ];
}

/** Claims the bootstrap for this member by proposing a term. */
export function claimBootstrap({ state, self, wallMs }: AgentView, reason: string): readonly AgentDecision[] {
  const term = getHighestTerm(state) + 1;
  const proposal = { term, by: self, trigger: 'bootstrap', atMs: wallMs, noticedMs: 0 } as const;
  return [createStateChangeDecision({ ...state, proposal }, reason)];
}

/** Returns the live members that have a data directory of this cluster, sorted by name. */
export function listMembersWithData(view: AgentView, nowMs: number): readonly MemberId[] {
  const hasData = (report: MemberReport | null): boolean =>
    report !== null &&
    report.server.kind !== 'absent' &&
    report.systemId !== null &&
    !hasForeignSystemId(view.state, report);
  return Object.keys(view.state.members)
    .filter(id => isMemberLive(view, id, nowMs) && hasData(getMemberReport(view, id)))
    .sort();
}

interface FirstPrimary {
  readonly primary: MemberId;
  /** The members that have a durable copy of all its data, and can therefore be synchronous standbys at once. */
  readonly copies: readonly MemberId[];
  /** The system identifier and the timeline of its data. */
  readonly systemId: string;
  readonly timeline: number;
  readonly wallMs: number;
}

/** Returns the state of a new cluster with its first primary, and proposes the first term if no agent has done so. */
export function withFirstPrimary(
  state: ClusterState,
  { primary, copies, systemId, timeline, wallMs }: FirstPrimary,
): ClusterState {
  const proposal = state.proposal ?? { term: 1, by: primary, trigger: 'bootstrap', atMs: wallMs, noticedMs: 0 };
  const { term } = proposal;
  const cohort = copies.filter(id => shouldBeSyncStandby(state, { primary, cohort: [] }, state.members[id]!)).sort();
  const acks = Math.min(state.durability.acks, cohort.length);
  const quorum = cohort.length > 0 ? { cohort, acks } : chooseInitialSyncQuorum(state, primary);
  const rule: QuorumRule = { term, primary, ...quorum, timeline, established: true, before: [] };
  const termRecord = {
    term,
    primary,
    timeline,
    trigger: 'bootstrap',
    reason: 'The first member of the cluster.',
    cause: state.creation?.initdb ? 'the cluster was created' : 'the cluster started with restored or imported data',
    detectMs: null,
    raisedAtMs: proposal.atMs,
    electedAtMs: wallMs,
    promotedAtMs: wallMs,
    establishedAtMs: wallMs,
    lostBytes: 0,
  } as const;
  return { ...state, creation: undefined, systemId, proposal, rule, history: [...state.history, termRecord] };
}
