// Names the ways in which etcd can fail a process that uses it.

import type { VersionedState } from '@understudy/core/cluster';
import { getHighestTerm } from '@understudy/core/failover';

/** `rolled-back` means that etcd has lost a state that this process has seen, as after the restore of a snapshot. */
export type EtcdProblem = 'unreachable' | 'no-quorum' | 'no-space' | 'rolled-back';

/** The revision of a state that comes from a copy on disk. It is below that of any key, because etcd begins at 2. */
export const COPY_REVISION = 1;

/** Classifies a failed request by etcd's message (api/v3rpc/rpctypes/error.go). */
export function classifyEtcdError({ message }: Error): EtcdProblem {
  if (message.includes('database space exceeded')) return 'no-space';
  return message.includes('no leader') ? 'no-quorum' : 'unreachable';
}

/**
 * Returns true if the state in etcd does not follow from the one that this process knows. After a rollback, only the
 * known state itself ends the condition, because a higher revision may be a change of the outdated state.
 */
export function isRolledBack(known: VersionedState, stored: VersionedState | null, wasRolledBack: boolean): boolean {
  if (stored === null || stored.revision < known.revision) return true;
  const isSameCluster = stored.state.id === known.state.id && stored.state.systemId === known.state.systemId;
  if (isSameCluster && getHighestTerm(stored.state) < getHighestTerm(known.state)) return true;
  return wasRolledBack && known.revision !== COPY_REVISION && stored.revision !== known.revision;
}
