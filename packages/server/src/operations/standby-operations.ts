// Promotes a standby cluster to a writable cluster, and demotes a writable cluster to a standby cluster. A standby
// cluster replicates from another cluster, called its source.

import {
  type DemotionRecord,
  formatLsn,
  formatSourceHosts,
  parseLsn,
  type SourceServerStatus,
  UnderstudyError,
  type WalPosition,
  walPositionFromJson,
} from '@understudy/core/cluster';
import {
  type ClusterPromotionOptions,
  checkClusterPromotion,
  createDemotedClusterState,
  createPromotedClusterState,
  describeDemotion,
  findDemotionFork,
  hasLeaderCheckedSourceSinceRequest,
  planPromotion,
  requireDemotable,
  requireSafeDemotion,
} from '@understudy/core/failover';
import { findLostChange, findLostCommit } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import type { OperationResult } from '../api/facade.ts';
import type { StatusDocument } from '../api/types.ts';
import type { OperationContext } from './context.ts';

/**
 * How long to wait for the check that decides whether the cluster can be promoted. To verify that no WAL is missing,
 * the agents may have to query the source, run a restartpoint and receive WAL that is still in transit.
 */
const CHECK_TIMEOUT_MS = 15_000;

/**
 * Waits until the cluster is verified to have all of the source's WAL, or until it is clear that the promotion must be
 * refused. Returns silently after `timeoutMs`, because the check that follows gives the actual reason.
 */
export async function waitForPromotionVerdict(
  context: OperationContext,
  options: ClusterPromotionOptions,
  timeoutMs: number,
): Promise<void> {
  const requestedAtMs = performance.now();
  const reportsAtRequest = context.reports;
  const isDecided = (): boolean => {
    const [state, reports] = [context.state, context.reports];
    const { kind } = checkClusterPromotion(state, reports, options);
    return (
      kind !== 'wait' &&
      hasLeaderCheckedSourceSinceRequest(state, reportsAtRequest, reports, performance.now() - requestedAtMs)
    );
  };
  await context.waitUntil(isDecided, 'A verdict', Math.min(timeoutMs, CHECK_TIMEOUT_MS)).catch(() => undefined);
}

/** Promotes a standby cluster so that it accepts writes. Throws the errors of `checkOperation`, or `timed-out`. */
export async function promoteStandbyCluster(
  context: OperationContext,
  options: ClusterPromotionOptions,
  timeoutMs: number,
): Promise<OperationResult> {
  const plan = planPromotion(context, options);
  const details = [...plan.details, ...(plan.doubt ? [plan.doubt] : [])];
  await context.updateState(
    state => {
      context.check({ ...options, kind: 'promote' }, state);
      return createPromotedClusterState(state, context.reports, Date.now());
    },
    `An operator promoted this standby cluster: it stops replicating from its source, and will accept writes. ${details.join(' ')}`,
  );
  const acceptsWrites = ({ primary, verdict, advancesSequences }: StatusDocument): boolean =>
    primary !== null && verdict !== 'no-primary' && !advancesSequences;
  await context.waitUntil(() => acceptsWrites(context.status), 'The opening of the new primary for writes', timeoutMs);
  const { primary, term, members } = context.status;
  const timeline = members.find(({ id }) => id === primary)?.timeline ?? context.state.rule?.timeline;
  return {
    message: [`${primary} is the primary, on timeline ${timeline}.`, ...details].join('\n'),
    member: primary,
    term,
  };
}

/**
 * Compares the cluster's WAL, `own`, with a server of the source, and reads what the source lacks from the files of
 * the member in `directory`. Throws `demotion-refused` or `demotion-loses-data`.
 */
export async function checkDemotion(
  own: WalPosition,
  source: SourceServerStatus,
  {
    directory,
    major,
    acceptDataLoss,
  }: { readonly directory: string; readonly major: number; readonly acceptDataLoss: boolean },
): Promise<DemotionRecord> {
  const forkLsn = findDemotionFork(own, source);
  const { dataDirectory } = memberPaths(directory);
  const lostChange =
    forkLsn === null || acceptDataLoss ? null : await findLostChange(dataDirectory, major, own, forkLsn);
  return requireSafeDemotion(own, forkLsn, lostChange, acceptDataLoss);
}

/**
 * Throws `demotion-loses-data` if the primary committed a write between `checkDemotion` and its shutdown. Each agent
 * makes the same check before it discards WAL, so WAL that a rewind has already removed is no error here.
 */
export async function requireNoWriteDuringDemotion(
  { ownWal, forkLsn, isLossAccepted }: DemotionRecord,
  directory: string,
  major: number,
): Promise<void> {
  if (forkLsn === null || isLossAccepted) return;
  const { dataDirectory } = memberPaths(directory);
  const own = walPositionFromJson(ownWal);
  const lsn = await findLostCommit(dataDirectory, major, own, parseLsn(forkLsn)).catch(() => null);
  if (lsn !== null)
    throw new UnderstudyError('demotion-loses-data', {
      why: `during the demotion, a transaction committed here at ${formatLsn(lsn)}. This cluster now takes no writes, but does not follow the other yet`,
    });
}

/**
 * Makes a writable cluster a standby of another cluster: the primary shuts down cleanly and then streams from the
 * source. `demotion` comes from `checkDemotion`. Throws the errors of `checkOperation`, or `timed-out`.
 */
export async function demoteToStandbyCluster(
  context: OperationContext,
  standbyOf: string,
  demotion: DemotionRecord,
  timeoutMs: number,
): Promise<OperationResult> {
  const source = requireDemotable(context.state, standbyOf);
  await context.updateState(
    state => {
      context.check({ kind: 'demote', standbyOf }, state);
      if (!state.standby && state.rule?.timeline !== demotion.ownWal.timeline)
        throw new UnderstudyError('demotion-refused', { why: 'its primary has just changed' });
      return createDemotedClusterState(state, source, demotion, Date.now());
    },
    `An operator made this cluster a read-only standby of the cluster at ${formatSourceHosts(source)}. It accepts no more writes. ${describeDemotion(demotion)}`,
  );
  const hasSteppedDown = (): boolean => {
    const serverKinds = new Set([...context.reports.values()].map(({ server }) => server.kind));
    return serverKinds.has('replica') && !serverKinds.has('primary');
  };
  await context.waitUntil(hasSteppedDown, 'The end of the primary', timeoutMs);
  const { rule } = context.state;
  return {
    message: `The cluster is a standby of ${formatSourceHosts(source)} and takes no writes. ${rule?.primary} is the standby leader.\n${describeDemotion(demotion)}`,
    member: rule?.primary ?? null,
    term: rule?.term ?? null,
  };
}
