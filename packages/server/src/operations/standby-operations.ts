// Promotes a standby cluster to a writable cluster, and demotes a writable cluster to a standby cluster. A standby
// cluster replicates from another cluster, called its source.
//
// In the cluster state, `rule` records the current primary and its election term, and is `established` once enough
// synchronous standbys have flushed the WAL up to that primary's promotion. `intent` is an operator's pending request,
// such as a switchover.

import {
  type ClusterState,
  formatSourceHosts,
  type SourceConnectionSpec,
  standbyClusterSlotName,
  UnderstudyError,
} from '@understudy/core/cluster';
import {
  type ClusterPromotionCheck,
  type ClusterPromotionOptions,
  checkClusterPromotion,
  createDemotedClusterState,
  createPromotedClusterState,
  hasLeaderCheckedSourceSinceRequest,
  type LiveMemberReports,
  SOURCE_CLUSTER_LOST_ADVICE,
} from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import { formatLagBehindSource, formatPromotionWarnings } from '../api/promotion-messages.ts';
import type { StatusDocument } from '../api/types.ts';
import type { OperationContext } from './context.ts';

/**
 * How long to wait for the check that decides whether the cluster can be promoted. To verify that no WAL is missing,
 * the agents may have to query the source, run a restartpoint and receive WAL that is still in transit.
 */
const CHECK_TIMEOUT_MS = 15_000;

type ReadyToPromote = Extract<ClusterPromotionCheck, { kind: 'ready' }>;

/**
 * Checks that the cluster can be promoted now. A check that is still pending counts as a refusal. Throws
 * `promotion-refused` or `cluster-paused`.
 */
export function requireStandbyClusterPromotable(
  state: ClusterState,
  reports: LiveMemberReports,
  options: ClusterPromotionOptions,
): ReadyToPromote {
  if (state.paused) throw new UnderstudyError('cluster-paused');
  const check = checkClusterPromotion(state, reports, options);
  if (check.kind === 'ready') return check;
  const remedy = check.kind === 'refused' ? check.remedy : SOURCE_CLUSTER_LOST_ADVICE;
  throw new UnderstudyError('promotion-refused', { why: check.reason.replace(/\.$/, ''), remedy });
}

/**
 * Promotes a standby cluster so that it accepts writes. First waits until the cluster is verified to have all of the
 * source's WAL, unless the operator has waived that check.
 */
export async function promoteStandbyCluster(
  context: OperationContext,
  options: ClusterPromotionOptions,
  timeoutMs: number,
): Promise<OperationResult> {
  const source = context.state.standby?.source;
  const requestedAtMs = performance.now();
  const reportsAtRequest = context.reports;
  const isDecided = (): boolean => {
    const [state, reports] = [context.state, context.reports];
    const { kind } = checkClusterPromotion(state, reports, options);
    return (
      kind === 'ready' ||
      (kind === 'refused' &&
        hasLeaderCheckedSourceSinceRequest(state, reportsAtRequest, reports, performance.now() - requestedAtMs))
    );
  };
  // A timeout is ignored here, because `requireStandbyClusterPromotable` below throws with the actual reason.
  await context.waitUntil(isDecided, 'A verdict', Math.min(timeoutMs, CHECK_TIMEOUT_MS)).catch(() => undefined);
  const { lag, loss } = requireStandbyClusterPromotable(context.state, context.reports, options);
  const details = [
    formatLagBehindSource(lag),
    ...formatPromotionWarnings(loss, source ? formatSourceHosts(source) : 'the source'),
  ];
  const reason = `An operator promoted the standby cluster. ${details.join(' ')}`;
  await context.updateState(state => {
    requireStandbyClusterPromotable(state, context.reports, options);
    return createPromotedClusterState(state, context.reports, Date.now());
  }, reason);
  const acceptsWrites = ({ primary, verdict }: StatusDocument): boolean => primary !== null && verdict !== 'no-primary';
  await context.waitUntil(() => acceptsWrites(context.status), 'An open primary', timeoutMs);
  const { primary, term, members } = context.status;
  const timeline = members.find(({ id }) => id === primary)?.timeline ?? context.state.rule?.timeline;
  return {
    message: [`${primary} is the primary of term ${term}, on timeline ${timeline}.`, ...details].join('\n'),
    member: primary,
    term,
  };
}

/** Returns why the cluster cannot become a standby of this source now, or null if it can. */
export function findDemotionBlocker(state: ClusterState, source: SourceConnectionSpec): string | null {
  if (state.standby) return `it is already a standby of ${formatSourceHosts(state.standby.source)}`;
  if (state.rule === null || !state.rule.established || state.systemId === null)
    return 'its primary is not established';
  if (state.intent !== null) return `a ${state.intent.kind} is in progress`;
  const memberListedAsSource = Object.values(state.members).find(member =>
    source.hosts.some(({ host, port }) => host === member.host && port === member.port),
  );
  return memberListedAsSource
    ? `${memberListedAsSource.host}:${memberListedAsSource.port} is its own member ${memberListedAsSource.id}`
    : null;
}

/**
 * Makes a writable cluster a standby of another cluster: the primary shuts down cleanly and then streams from the
 * source. `verifySourceCluster` must throw `source-unusable` unless the source is reachable and compatible.
 */
export async function demoteToStandbyCluster(
  context: OperationContext,
  source: SourceConnectionSpec,
  verifySourceCluster: (source: SourceConnectionSpec, slot: string) => Promise<void>,
  timeoutMs: number,
): Promise<OperationResult> {
  const requireDemotable = (state: ClusterState): void => {
    if (state.paused) throw new UnderstudyError('cluster-paused');
    const blocker = findDemotionBlocker(state, source);
    if (blocker !== null) throw new UnderstudyError('demotion-refused', { why: blocker });
  };
  requireDemotable(context.state);
  await verifySourceCluster(source, standbyClusterSlotName(context.state.name));
  await context.updateState(
    state => {
      requireDemotable(state);
      return createDemotedClusterState(state, source, Date.now());
    },
    `An operator made the cluster a standby of ${formatSourceHosts(source)}.`,
  );
  const hasSteppedDown = (): boolean => {
    const serverKinds = new Set([...context.reports.values()].map(({ server }) => server.kind));
    return serverKinds.has('replica') && !serverKinds.has('primary');
  };
  await context.waitUntil(hasSteppedDown, 'The end of the primary', timeoutMs);
  const { rule } = context.state;
  return {
    message: `The cluster is a standby of ${formatSourceHosts(source)} and takes no writes. ${rule?.primary} is the standby leader.`,
    member: rule?.primary ?? null,
    term: rule?.term ?? null,
  };
}
