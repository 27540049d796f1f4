// Releases a cluster from Understudy's management, leaving its servers running as ordinary PostgreSQL servers.
//
// In the cluster state, `released.done` lists the members that have finished their part. `rule.primary` is the elected
// primary, and `rule.established` is true once the last failover has completed.

import type { ClusterState, MemberId, ReleaseCommandProgress } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView, LiveMemberReports } from '../model/view.ts';
import { createDecision, createStateChangeDecision, isElectionInProgress } from '../model/view-queries.ts';
import { buildRollingRestartView } from './restart-view.ts';

/**
 * Returns this member's next step in releasing the cluster; the agent makes no other decisions meanwhile. Each member
 * reconfigures its server, adds itself to `done` in the store, and stops managing the server. The primary goes first,
 * because its new access rules determine how the replicas must be configured to connect to it.
 */
export function decideReleaseFromManagement(
  view: AgentView,
  { done }: ReleaseCommandProgress,
): readonly AgentDecision[] {
  const { state, self, local } = view;
  if (local.busy) return [];
  const primary = state.rule?.primary ?? null;
  if (done.includes(self))
    return [createDecision({ kind: 'end-release' }, 'This server continues without Understudy.')];
  if (primary !== null && primary !== self && !done.includes(primary)) return [];
  if (!local.isReconfiguredAsUnmanaged)
    return [createDecision({ kind: 'release' }, 'An operator released the cluster: stop managing this server.')];
  const nextState = { ...state, released: { ...state.released!, done: [...done, self].sort() } };
  return [
    createStateChangeDecision(
      nextState,
      `PostgreSQL on ${self} keeps running, and is no longer managed by Understudy.`,
      { member: self },
    ),
  ];
}

/**
 * Returns why the cluster cannot be released now, or null if it can. Every member must be healthy, because no agent
 * will be left afterwards to reconnect an absent or diverged member to the primary.
 */
export function findReleaseCommandBlocker(state: ClusterState, reports: LiveMemberReports): string | null {
  const { primary, members } = buildRollingRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  if (isElectionInProgress(state) || state.rule?.established !== true) return 'a failover or switchover is in progress';
  const leaving = Object.values(state.members).find(({ lifecycle }) => lifecycle === 'leaving');
  if (leaving !== undefined) return `${leaving.id} is leaving`;
  const unhealthy = members.find(({ isHealthy }) => !isHealthy);
  if (unhealthy !== undefined) return `${unhealthy.id} is ${unhealthy.healthProblem}; bring it back, or remove it`;
  return primary === null ? 'no primary is accepting writes' : null;
}

/**
 * Returns why the adopted server of a single-machine cluster cannot be handed back now, or null if it can. The health
 * of the replicas does not matter, because the release deletes them.
 */
export function findAdoptedServerReleaseBlocker(
  state: ClusterState,
  reports: LiveMemberReports,
  id: MemberId,
): string | null {
  if (state.rule?.primary !== id)
    return `your own server, ${id}, is not the primary. Run \`understudy switchover --to ${id}\` first`;
  if (isElectionInProgress(state) || !state.rule.established) return 'a failover or switchover is in progress';
  return reports.get(id)?.server.kind === 'primary' ? null : `your own server, ${id}, is not running as the primary`;
}
