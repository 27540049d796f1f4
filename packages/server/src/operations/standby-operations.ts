// Implements `promote` and `demote`, which turn a standby cluster into a writable one and back. A standby cluster replicates from another cluster, called its source.

import {
  type ClusterState,
  formatSourceHosts,
  type SourceSpec,
  standbySlotName,
  UnderstudyError,
} from '@understudy/core/cluster';
import {
  checkPromotion,
  createDemotedState,
  createPromotedState,
  hasObservedSourceSince,
  type LiveReports,
  LOST_SOURCE_REMEDY,
  type PromotionCheck,
  type PromotionOptions,
} from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import { formatPromotionWarnings, formatSourceGap } from '../api/promotion-messages.ts';
import type { StatusDocument } from '../api/types.ts';
import type { OperationContext } from './context.ts';

/** How long to wait for the promotion check to reach a result. To verify that no WAL is missing, the agents may have to query the source, run a restartpoint and receive WAL that is still in transit. */
const CHECK_TIMEOUT_MS = 15_000;

type ReadyToPromote = Extract<PromotionCheck, { kind: 'ready' }>;

/**
 * Checks that the cluster can be promoted now. A check that is still pending counts as a refusal. Throws
 * `promotion-refused` or `cluster-paused`.
 */
export function requirePromotion(state: ClusterState, reports: LiveReports, options: PromotionOptions): ReadyToPromote {
  if (state.paused) throw new UnderstudyError('cluster-paused');
  const verdict = checkPromotion(state, reports, options);
  if (verdict.kind === 'ready') return verdict;
  const remedy = verdict.kind === 'refused' ? verdict.remedy : LOST_SOURCE_REMEDY;
  throw new UnderstudyError('promotion-refused', { why: verdict.why.replace(/\.$/, ''), remedy });
}

/** Promotes a standby cluster so that it accepts writes. First waits until the cluster is verified to have all of the source's WAL, unless the operator has waived that check. */
export async function promote(
  context: OperationContext,
  options: PromotionOptions,
  timeoutMs: number,
): Promise<OperationResult> {
  const source = context.state.standby?.source;
  const requestedAtMs = performance.now();
  const before = context.reports;
  const isDecided = (): boolean => {
    const [state, reports] = [context.state, context.reports];
    const { kind } = checkPromotion(state, reports, options);
    return (
      kind === 'ready' ||
      (kind === 'refused' && hasObservedSourceSince(state, before, reports, performance.now() - requestedAtMs))
    );
  };
  // A timeout is ignored here, because `requirePromotable` below throws with the actual reason.
  await context.waitUntil(isDecided, 'A verdict', Math.min(timeoutMs, CHECK_TIMEOUT_MS)).catch(() => undefined);
  const { gap, loss } = requirePromotion(context.state, context.reports, options);
  const details = [
    formatSourceGap(gap),
    ...formatPromotionWarnings(loss, source ? formatSourceHosts(source) : 'the source'),
  ];
  const reason = `An operator promoted the standby cluster. ${details.join(' ')}`;
  await context.updateState(state => {
    requirePromotion(state, context.reports, options);
    return createPromotedState(state, context.reports, Date.now());
  }, reason);
  const isOpen = ({ primary, verdict }: StatusDocument): boolean => primary !== null && verdict !== 'no-primary';
  await context.waitUntil(() => isOpen(context.status), 'An open primary', timeoutMs);
  const { primary, term, members } = context.status;
  const timeline = members.find(({ id }) => id === primary)?.timeline ?? context.state.rule?.timeline;
  return {
    message: [`${primary} is the primary of term ${term}, on timeline ${timeline}.`, ...details].join('\n'),
    member: primary,
    term,
  };
}

/** Returns why the cluster cannot become a standby of this source now, or null if it can. */
export function findDemotionBlocker(state: ClusterState, source: SourceSpec): string | null {
  if (state.standby) return `it is already a standby of ${formatSourceHosts(state.standby.source)}`;
  if (state.rule === null || !state.rule.established || state.systemId === null)
    return 'its primary is not established';
  if (state.intent !== null) return `a ${state.intent.kind} is in progress`;
  const ownMember = Object.values(state.members).find(member =>
    source.hosts.some(({ host, port }) => host === member.host && port === member.port),
  );
  return ownMember ? `${ownMember.host}:${ownMember.port} is its own member ${ownMember.id}` : null;
}

/**
 * Makes a writable cluster a standby of another: its primary shuts down cleanly and then follows the source.
 * `checkSource` must throw `source-unusable` unless the source is reachable and compatible.
 */
export async function demote(
  context: OperationContext,
  source: SourceSpec,
  checkSource: (source: SourceSpec, slot: string) => Promise<void>,
  timeoutMs: number,
): Promise<OperationResult> {
  const refuse = (state: ClusterState): void => {
    if (state.paused) throw new UnderstudyError('cluster-paused');
    const why = findDemotionBlocker(state, source);
    if (why !== null) throw new UnderstudyError('demotion-refused', { why });
  };
  refuse(context.state);
  await checkSource(source, standbySlotName(context.state.name));
  await context.updateState(
    state => {
      refuse(state);
      return createDemotedState(state, source, Date.now());
    },
    `An operator made the cluster a standby of ${formatSourceHosts(source)}.`,
  );
  const hasSteppedDown = (): boolean => {
    const kinds = new Set([...context.reports.values()].map(({ server }) => server.kind));
    return kinds.has('replica') && !kinds.has('primary');
  };
  await context.waitUntil(hasSteppedDown, 'The end of the primary', timeoutMs);
  const { rule } = context.state;
  return {
    message: `The cluster is a standby of ${formatSourceHosts(source)} and takes no writes. ${rule?.primary} is the standby leader.`,
    member: rule?.primary ?? null,
    term: rule?.term ?? null,
  };
}
