// Releases a cluster from Understudy's management, leaving its servers running as ordinary PostgreSQL servers.

import type { ClusterReleaseProgress, ClusterState } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import { createDecision, createStateChangeDecision, isElectionInProgress } from '../model/view-queries.ts';
import { buildRollingRestartView, type LiveMemberReports } from './restart-view.ts';

/**
 * Returns this member's next step in a release; no other decisions are made during one. Each member reconfigures its
 * server, records that in the store, and stops managing it. The primary goes first, because once it is released, its
 * access rules as an unmanaged server decide how the replicas may connect to it.
 */
export function decideClusterReleaseStep(view: AgentView, { done }: ClusterReleaseProgress): readonly AgentDecision[] {
  const { state, self, local } = view;
  if (local.busy) return [];
  const primary = state.rule?.primary ?? null;
  if (done.includes(self))
    return [createDecision({ kind: 'end-release' }, 'This server continues without Understudy.')];
  if (primary !== null && primary !== self && !done.includes(primary)) return [];
  if (!local.isReleased)
    return [createDecision({ kind: 'release' }, 'An operator released the cluster: stop managing this server.')];
  const nextState = { ...state, released: { ...state.released!, done: [...done, self].sort() } };
  return [createStateChangeDecision(nextState, `${self} continues without Understudy.`, { member: self })];
}

/**
 * Returns why the cluster cannot be released now, or null if it can. Every member must be healthy: after the release,
 * no agent would point a member that is absent or has diverged at the right primary.
 */
export function findClusterReleaseBlocker(state: ClusterState, reports: LiveMemberReports): string | null {
  const { primary, members } = buildRollingRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  if (isElectionInProgress(state) || state.rule?.established !== true) return 'an election is in progress';
  const leaving = Object.values(state.members).find(({ lifecycle }) => lifecycle === 'leaving');
  if (leaving !== undefined) return `${leaving.id} is leaving`;
  const unhealthy = members.find(({ isHealthy }) => !isHealthy);
  if (unhealthy !== undefined) return `${unhealthy.id} is ${unhealthy.healthProblem}; bring it back, or remove it`;
  return primary === null ? 'no primary is accepting writes' : null;
}
