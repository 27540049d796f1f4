// Releases a cluster from Understudy's management, leaving its servers running as ordinary PostgreSQL servers.

import type { ClusterState, Release } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { changeStore, decision, electionUnderWay } from './facts.ts';
import { type HeardReports, restartViewOf } from './restart-view.ts';
import type { View } from './view.ts';

/** Returns this member's next step in a release; no other decisions are made during one. Each member reconfigures its server, records that in the store, and stops managing it. The primary goes first, because it then admits the replicas by its own access rules. */
export function release(view: View, { done }: Release): readonly Decision[] {
  const { state, self, local } = view;
  if (local.busy) return [];
  const primary = state.rule?.primary ?? null;
  if (done.includes(self)) return [decision({ kind: 'end-release' }, 'This server continues without Understudy.')];
  if (primary !== null && primary !== self && !done.includes(primary)) return [];
  if (!local.isReleased) return [decision({ kind: 'release' }, 'An operator released the cluster: stop managing this server.')];
  const next = { ...state, released: { ...state.released!, done: [...done, self].sort() } };
  return [changeStore(next, `${self} continues without Understudy.`, { member: self })];
}

/** Returns why the cluster cannot be released now, or null if it can. A member that is absent or has diverged would later start without being pointed at the right primary. */
export function releaseRefusal(state: ClusterState, reports: HeardReports): string | null {
  const { primary, members } = restartViewOf(state, reports, { kind: 'lives', startedAtMs: {} });
  if (electionUnderWay(state) || state.rule?.established !== true) return 'an election is in progress';
  const leaving = Object.values(state.members).find(({ lifecycle }) => lifecycle === 'leaving');
  if (leaving !== undefined) return `${leaving.id} is leaving`;
  const unwell = members.find(({ isWell }) => !isWell);
  if (unwell !== undefined) return `${unwell.id} is ${unwell.detail}; bring it back, or remove it`;
  return primary === null ? 'no primary is accepting writes' : null;
}
