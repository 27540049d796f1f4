// A standby cluster cannot follow a source that has another system identifier, as after a major upgrade. An operator
// then has it copied again, by the steps of major-upgrade.ts. That is never automatic, because the source
// may have been replaced by an empty cluster.

import type { ClusterState, SourceServerIdentity } from '../../cluster/index.ts';
import { buildStateWithNewStandbyLeader } from '../model/standby-term.ts';
import type { LiveMemberReports } from '../model/view.ts';

/** Returns the source's primary if it has other data than this cluster, and no primary can be followed. */
export function findReplacedSource(
  { rule, systemId }: ClusterState,
  reports: LiveMemberReports,
): SourceServerIdentity | null {
  const source = rule && reports.get(rule.primary)?.source;
  if (!source || source.servers.some(({ role }) => role === 'primary')) return null;
  const identities = source.faults.flatMap(({ identity }) => identity ?? []);
  return identities.find(each => each.role === 'primary' && each.systemId !== systemId) ?? null;
}

/** Returns the state in which the members' data is out of date, and the standby leader copies the system `systemId`. */
export function beginNewCopy(state: ClusterState, systemId: string, atMs: number): ClusterState {
  const reason = "At an operator's request, the standby cluster copies its source again.";
  return {
    ...buildStateWithNewStandbyLeader(state, state.rule!.primary, 'bootstrap', reason, atMs),
    systemId,
    collations: undefined,
    promotedFrom: undefined,
    standby: { ...state.standby!, demotion: undefined },
    ...(state.archive && { archive: { ...state.archive, systemSinceMs: atMs } }),
  };
}

/** Returns what the new copy does, as sentences. */
export function describeNewCopy(major: number): readonly string[] {
  return [
    `Each machine checks its programs of PostgreSQL ${major}.`,
    'All members stop, and this standby cluster copies its source again. It serves no reads until the first copy runs.',
    'The present data stays in members/<id>/data.before-copy-*. Delete it when you no longer need it.',
  ];
}
