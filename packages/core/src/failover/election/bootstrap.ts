// Bootstraps a new cluster. Its state has no `rule` yet, so no primary is recorded. One member claims the task by
// proposing an election term in the store. That member runs initdb unless it already has data, and records itself as
// the first primary. The other members then clone it.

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

/**
 * Returns this member's next bootstrap step. Does nothing if the agent has not synchronized with the store recently:
 * acting on an outdated state, two members could both run initdb, and their data directories could never replicate from
 * each other.
 */
export function bootstrapCluster(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const { state } = view;
  if (report === null || nowMs - view.storeSyncedAtMs > view.config.leaseMs) return [];
  const membersWithData = listMembersWithData(view, nowMs);
  if (membersWithData.length > 1 && membersWithData.includes(view.self))
    return [createAlarmDecision('several-data-directories', { members: membersWithData.join(', ') })];
  if (chooseBootstrapMember(view, membersWithData, nowMs) !== view.self) return [];
  if (state.proposal?.by !== view.self) {
    const proposal = {
      term: getHighestTerm(state) + 1,
      by: view.self,
      trigger: 'bootstrap',
      atMs: view.wallMs,
      noticedMs: 0,
    } as const;
    return [createStateChangeDecision({ ...state, proposal }, `The cluster is new: ${view.self} will initialize it.`)];
  }
  const { server } = report;
  if (server.kind === 'absent' && state.systemId === null)
    return [
      createDecision({ kind: 'initdb' }, 'The cluster is new, and this member comes first: create its data directory.'),
    ];
  if (server.kind !== 'stopped' || report.systemId === null) return [];
  const nextState = createFirstState(view, report.systemId, server.timeline);
  return [
    createStateChangeDecision(
      nextState,
      `${view.self} leads term ${nextState.rule?.term}: it has the cluster's data.`,
      {
        systemId: report.systemId,
        timeline: server.timeline,
      },
    ),
  ];
}

/**
 * Returns the member that should bootstrap the cluster, or null if there is none. In order of preference:
 *
 * 1. A live member that has data.
 * 2. The member that claimed the task by proposing a term.
 * 3. The first member, by name, that may become primary.
 *
 * Cases 2 and 3 apply only to live members once `electionTimeoutMs` has passed since this agent started or first saw
 * the current proposal, whichever is later.
 */
export function chooseBootstrapMember(
  view: AgentView,
  membersWithData: readonly MemberId[],
  nowMs: number,
): MemberId | null {
  const claimant = view.state.proposal?.by;
  if (membersWithData[0] !== undefined) return membersWithData[0];
  const isWithinTimeout =
    nowMs - Math.max(view.local.startedAtMs, view.local.observed.proposalAtMs) < view.config.electionTimeoutMs;
  if (claimant !== undefined && (isWithinTimeout || isMemberLive(view, claimant, nowMs))) return claimant;
  const electable = Object.keys(view.state.members)
    .filter(id => canBecomePrimary(view.state.members[id]))
    .sort();
  return (isWithinTimeout ? electable[0] : electable.find(id => isMemberLive(view, id, nowMs))) ?? null;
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

function createFirstState(view: AgentView, systemId: string, timeline: number): ClusterState {
  const { state, self: primary, wallMs } = view;
  const term = getHighestTerm(state);
  const rule: QuorumRule = { term, primary, cohort: [], acks: 0, timeline, established: true, before: [] };
  const termRecord = {
    term,
    primary,
    timeline,
    trigger: 'bootstrap',
    reason: 'The first member of the cluster.',
    detectMs: null,
    raisedAtMs: state.proposal?.atMs ?? wallMs,
    electedAtMs: wallMs,
    promotedAtMs: wallMs,
    establishedAtMs: wallMs,
    lostBytes: 0,
  } as const;
  return { ...state, systemId, rule, history: [...state.history, termRecord] };
}
