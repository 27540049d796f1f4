// Compares the archive with the members before a promotion whose loss the operator accepts. The archiver streams like
// a replica, so it can have commits of lost machines that no remaining member has.

import { compareWalPositions, formatLsn, isWalAncestor, type MemberId, type WalPosition } from '../../cluster/index.ts';
import { checkFailover } from '../operations/primary-change.ts';
import { hasAbandonedWal } from '../standby/own-wal.ts';
import { checkClusterPromotion } from '../standby/promotion.ts';
import { getReplicaWalPosition } from '../standby/succession.ts';
import type { OperationInputs, OperationRequest } from './operation.ts';

type Inputs = Pick<OperationInputs, 'state' | 'reports'>;

/** Returns the members of which the request promotes the most advanced, or null if it needs no look at the archive. */
export function listForcedCandidates(
  { state, reports }: Inputs,
  request: OperationRequest,
): readonly MemberId[] | null {
  if ((request.kind !== 'failover' && request.kind !== 'promote') || request.ignoreArchive || !state.rule) return null;
  if (request.kind === 'promote') {
    const check = checkClusterPromotion(state, reports, request);
    return check.kind === 'ready' && check.loss === 'unknown' ? [check.lag.leader] : null;
  }
  const check = checkFailover(state, state.rule, reports, request);
  if (check.kind !== 'allowed' || check.isLossless) return null;
  return request.to === null ? check.candidates : [request.to];
}

/** Returns a phrase about the WAL up to `archived` that the best of `candidates` lacks, or null if it lacks none. */
export function findArchivedLoss(
  { state, reports }: Inputs,
  candidates: readonly MemberId[],
  archived: WalPosition,
): string | null {
  const best = candidates
    .flatMap(id => getReplicaWalPosition(reports.get(id) ?? null) ?? [])
    .sort(compareWalPositions)
    .at(-1);
  // WAL beyond the fork of a later timeline was given up when that timeline began.
  if (
    hasAbandonedWal(state, archived) ||
    (best && (isWalAncestor(archived, best) || best.timeline > archived.timeline))
  )
    return null;
  const format = ({ lsn, timeline }: WalPosition): string => `${formatLsn(lsn)} on timeline ${timeline}`;
  return `it has WAL up to ${format(archived)}, and ${candidates.join(', ')} ${best ? `only up to ${format(best)}` : 'reported no position'}`;
}
