// Describes in PostgreSQL's terms how the current primary got its role, from the history in the cluster state.

import type { MemberId } from '../member.ts';
import type { ClusterState, TermProposal, TermRecord } from '../state.ts';

/**
 * `setup` gives a cluster its first primary, also after a restore. `promotion` and `demotion` concern a standby
 * cluster, and `upgrade` and `rollback` a major upgrade.
 */
export type PrimaryChangeKind = 'setup' | 'failover' | (typeof REQUESTED_CHANGES)[number];

const REQUESTED_CHANGES = ['switchover', 'promotion', 'demotion', 'upgrade', 'rollback'] as const;
const ROLLBACK_LOSS = 'The commits made on the newer version were given up.';

/** Returns the kind of change that an `ElectionTrigger` starts. */
export function classifyTrigger(trigger: string): PrimaryChangeKind {
  if (trigger === 'bootstrap' || trigger === 'restore') return 'setup';
  return REQUESTED_CHANGES.find(kind => kind === trigger) ?? 'failover';
}

/** True if the term began with new or replaced data, so that no primary took over from another. */
export function beginsWithNewData({ trigger }: Pick<TermRecord, 'trigger'>): boolean {
  return ['bootstrap', 'restore', 'upgrade', 'rollback'].includes(trigger);
}

/** The change that gave the current primary its role. */
export interface PrimaryChange {
  readonly kind: PrimaryChangeKind;
  /** The previous primary, or null if there was none. */
  readonly from: MemberId | null;
  readonly to: MemberId;
  /** When the new primary began to accept writes, by its wall clock. */
  readonly atMs: number;
  /** A clause such as `PostgreSQL on the primary n1 exited`, or null if no cause was recorded. */
  readonly cause: string | null;
  /** True if the new primary is known to have every commit that the previous one acknowledged. */
  readonly isLossless: boolean;
}

/**
 * Returns the last completed change, or null if there is none or another one is under way. Elections that only retried
 * a stalled promotion count as part of the change that they completed.
 */
export function findLastPrimaryChange({ history, promotedFrom, restoredTimeline }: ClusterState): PrimaryChange | null {
  const last = history.at(-1);
  if (last?.establishedAtMs == null) return null;
  const firstIndex = Math.max(
    0,
    history.findLastIndex(({ trigger }) => trigger !== 'election-stalled'),
  );
  const first = history[firstIndex]!;
  const kind = first.timeline === restoredTimeline ? 'setup' : classifyTrigger(first.trigger);
  const isForced = kind === 'promotion' && promotedFrom?.mayLackCommits === true;
  return {
    kind,
    from: history[firstIndex - 1]?.primary ?? null,
    to: last.primary,
    atMs: last.establishedAtMs,
    cause: first.cause ?? null,
    isLossless: !isForced && history.slice(firstIndex).every(record => record.isLossless === true),
  };
}

/** Returns a clause such as `a failover is in progress, because PostgreSQL on the primary n1 exited`. */
export function describeChangeInProgress({ trigger, cause }: TermProposal): string {
  const kind = classifyTrigger(trigger);
  return `a ${kind} is in progress${kind === 'failover' && cause ? `, because ${cause}` : ''}`;
}

/** Returns the message of the event that ends a change. */
export function describeCompletedChange({ kind, from, to, isLossless }: PrimaryChange): string {
  if (kind === 'promotion')
    return `The promotion of the standby cluster is complete: ${to} is the primary, and accepts writes.`;
  const role =
    from === to ? 'is the primary again' : `is the new primary${from === null ? '' : ` in place of ${from}`}`;
  const loss =
    kind === 'rollback'
      ? ROLLBACK_LOSS
      : isLossless
        ? 'No acknowledged commit was lost. That does not cover sessions that had lowered synchronous_commit.'
        : 'The last commits of the old primary may have been lost.';
  return `The ${kind} is complete: ${to} ${role}, and accepts writes. ${loss}`;
}

/** Returns the sentence that says whether clients were told of commits in WAL that diverged on `timeline`. */
export function describeDivergedCommits(
  state: Pick<ClusterState, 'history' | 'standby'> | null,
  timeline: number,
): string {
  const history = state === null || state.standby ? [] : state.history;
  const index = history.findLastIndex(record => record.timeline === timeline);
  const changes = index < 0 ? [] : history.slice(index + 1);
  // The promotion of a standby cluster proves nothing about the commits of its source.
  return changes.length > 0 && changes.every(({ isLossless, trigger }) => isLossless && trigger !== 'promotion')
    ? 'No client was told that any of them had committed, unless it had set synchronous_commit to off or local.'
    : 'They may include commits that were acknowledged to clients, and are now lost.';
}

/** Returns the sentences of `status` on since when, and why, the primary has its role. */
export function describePrimaryTenure(
  { kind, from, to, atMs, cause, isLossless, restartedAtMs }: PrimaryChange & { readonly restartedAtMs: number | null },
  formatTime: (atMs: number) => string,
): string {
  const origin = from === null ? '' : from === to ? ' in which it was promoted again' : ` from ${from}`;
  const when = cause === null ? '' : `, when ${cause}`;
  const why = {
    setup: when,
    upgrade: when,
    rollback: when,
    demotion: when,
    promotion: ', when an operator promoted this standby cluster',
    switchover: `, after a switchover${origin} that an operator requested`,
    failover: `, after a failover${origin}${cause === null ? '' : `, because ${cause}`}`,
  }[kind];
  // An election without a cause comes from a version that did not record `isLossless` either.
  const mayHaveLost = !isLossless && kind !== 'setup' && (cause !== null || kind === 'promotion');
  const loss = kind === 'rollback' ? ` ${ROLLBACK_LOSS}` : mayHaveLost ? ' Some commits may have been lost.' : '';
  const restart = restartedAtMs === null ? '' : ` PostgreSQL on ${to} was restarted at ${formatTime(restartedAtMs)}.`;
  return `${to} has been the primary since ${formatTime(atMs)}${why}.${loss}${restart}`;
}
