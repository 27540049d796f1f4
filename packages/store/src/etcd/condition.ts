// Names the ways in which etcd can fail a process that uses it.

import type { VersionedState } from '@understudy/core/cluster';
import { getHighestTerm } from '@understudy/core/failover';

/**
 * `rolled-back` means that etcd has lost a state that this process has seen, as after the restore of a snapshot.
 * `unreadable` means that its state does not fit this version's schema.
 */
export type EtcdProblem = 'unreachable' | 'no-quorum' | 'no-space' | 'rolled-back' | 'unreadable';

/** The revision of a state that comes from a copy on disk. It is below that of any key, because etcd begins at 2. */
export const COPY_REVISION = 1;

/** Classifies a failed request by etcd's message (api/v3rpc/rpctypes/error.go). */
export function classifyEtcdError({ message }: Error): EtcdProblem {
  if (message.includes('database space exceeded')) return 'no-space';
  return message.includes('no leader') ? 'no-quorum' : 'unreachable';
}

/** Returns true if the state in etcd is missing, or older than the one that this process knows. */
export function isRolledBack(known: VersionedState, stored: VersionedState | null): boolean {
  if (stored === null || stored.revision < known.revision) return true;
  const isSameCluster = stored.state.id === known.state.id && stored.state.systemId === known.state.systemId;
  return isSameCluster && getHighestTerm(stored.state) < getHighestTerm(known.state);
}
