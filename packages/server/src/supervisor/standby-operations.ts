// Implements `promote` and `demote`, which turn a standby cluster into a writable one and back.

import { type ClusterState, type SourceSpec, standbySlotName, sourceText, UnderstudyError } from '@understudy/core/cluster';
import {
  demotedState,
  hasLookedSince,
  type HeardReports,
  judgePromotion,
  type PromotionVerdict,
  type PromotionWish,
  promotedState,
  WITHOUT_SOURCE,
} from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import { gapSentence, lossSentences } from '../api/promotion-words.ts';
import type { StatusDocument } from '../api/types.ts';
import type { Desk } from './desk.ts';

/** Proving that no WAL is missing may need an observation of the source and a restartpoint, and WAL may still be in transit. */
const JUDGE_LIMIT_MS = 15_000;

type Ready = Extract<PromotionVerdict, { kind: 'ready' }>;

/** Checks that the cluster can be promoted now. A check that is still pending counts as a refusal. Throws `promotion-refused` or `cluster-paused`. */
export function requirePromotion(state: ClusterState, heard: HeardReports, wish: PromotionWish): Ready {
  if (state.paused) throw new UnderstudyError('cluster-paused');
  const verdict = judgePromotion(state, heard, wish);
  if (verdict.kind === 'ready') return verdict;
  const remedy = verdict.kind === 'refused' ? verdict.remedy : WITHOUT_SOURCE;
  throw new UnderstudyError('promotion-refused', { why: verdict.why.replace(/\.$/, ''), remedy });
}

/** Promotes a standby cluster so that it accepts writes. First waits for proof that no WAL is missing, unless the operator has waived it. */
export async function promote(desk: Desk, wish: PromotionWish, timeoutMs: number): Promise<OperationResult> {
  const source = desk.state.standby?.source;
  const askedAtMs = performance.now();
  const before = desk.heard;
  const isJudged = (): boolean => {
    const [state, heard] = [desk.state, desk.heard];
    const { kind } = judgePromotion(state, heard, wish);
    return kind === 'ready' || (kind === 'refused' && hasLookedSince(state, before, heard, performance.now() - askedAtMs));
  };
  // After a timeout, requirePromotion below reports the reason.
  await desk.until(isJudged, 'A verdict', Math.min(timeoutMs, JUDGE_LIMIT_MS)).catch(() => undefined);
  const { gap, loss } = requirePromotion(desk.state, desk.heard, wish);
  const told = [gapSentence(gap), ...lossSentences(loss, source ? sourceText(source) : 'the source')];
  const reason = `An operator promoted the standby cluster. ${told.join(' ')}`;
  await desk.change(state => {
    requirePromotion(state, desk.heard, wish);
    return promotedState(state, desk.heard, Date.now());
  }, reason);
  const isOpen = ({ primary, verdict }: StatusDocument): boolean => primary !== null && verdict !== 'no-primary';
  await desk.until(() => isOpen(desk.status), 'An open primary', timeoutMs);
  const { primary, term, members } = desk.status;
  const timeline = members.find(({ id }) => id === primary)?.timeline ?? desk.state.rule?.timeline;
  return { message: [`${primary} is the primary of term ${term}, on timeline ${timeline}.`, ...told].join('\n'), member: primary, term };
}

/** Returns why the cluster cannot become a standby of this source now, or null if it can. */
export function demotionRefusal(state: ClusterState, source: SourceSpec): string | null {
  if (state.standby) return `it is already a standby of ${sourceText(state.standby.source)}`;
  if (state.rule === null || !state.rule.established || state.systemId === null) return 'its primary is not established';
  if (state.intent !== null) return `a ${state.intent.kind} is in progress`;
  const own = Object.values(state.members).find(member =>
    source.hosts.some(({ host, port }) => host === member.host && port === member.port),
  );
  return own ? `${own.host}:${own.port} is its own member ${own.id}` : null;
}

/** Makes a writable cluster a standby of another: its primary shuts down cleanly and then follows the source. `checkSource` must throw `source-unusable` unless the source is reachable and compatible. */
export async function demote(
  desk: Desk,
  source: SourceSpec,
  examine: (source: SourceSpec, slot: string) => Promise<void>,
  timeoutMs: number,
): Promise<OperationResult> {
  const refuse = (state: ClusterState): void => {
    if (state.paused) throw new UnderstudyError('cluster-paused');
    const why = demotionRefusal(state, source);
    if (why !== null) throw new UnderstudyError('demotion-refused', { why });
  };
  refuse(desk.state);
  await examine(source, standbySlotName(desk.state.name));
  await desk.change(
    state => {
      refuse(state);
      return demotedState(state, source, Date.now());
    },
    `An operator made the cluster a standby of ${sourceText(source)}.`,
  );
  const hasSteppedDown = (): boolean => {
    const kinds = new Set([...desk.heard.values()].map(({ server }) => server.kind));
    return kinds.has('replica') && !kinds.has('primary');
  };
  await desk.until(hasSteppedDown, 'The end of the primary', timeoutMs);
  const { rule } = desk.state;
  return {
    message: `The cluster is a standby of ${sourceText(source)} and takes no writes. ${rule?.primary} is the standby leader.`,
    member: rule?.primary ?? null,
    term: rule?.term ?? null,
  };
}
