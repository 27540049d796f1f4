// Describes in PostgreSQL's terms how the current primary got its role, from the history in the cluster state.

import type { MemberId } from '../member.ts';
import type { ClusterState, TermProposal } from '../state.ts';

/** `setup` gives a cluster its first primary, also after a restore. `promotion` is that of a standby cluster. */
export type PrimaryChangeKind = 'setup' | 'failover' | 'switchover' | 'promotion';

/** Returns the kind of change that an `ElectionTrigger` starts. */
export function classifyTrigger(trigger: string): PrimaryChangeKind {
  if (trigger === 'bootstrap') return 'setup';
  return trigger === 'switchover' || trigger === 'promotion' ? trigger : 'failover';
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
export function findLastPrimaryChange({ history, restoredTimeline }: ClusterState): PrimaryChange | null {
  const last = history.at(-1);
  if (last?.establishedAtMs == null) return null;
  const firstIndex = Math.max(
    0,
    history.findLastIndex(({ trigger }) => trigger !== 'election-stalled'),
  );
  const first = history[firstIndex]!;
  return {
    kind: first.timeline === restoredTimeline ? 'setup' : classifyTrigger(first.trigger),
    from: history[firstIndex - 1]?.primary ?? null,
    to: last.primary,
    atMs: last.establishedAtMs,
    cause: first.cause ?? null,
    isLossless: history.slice(firstIndex).every(record => record.isLossless === true),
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
  const loss = isLossless
    ? 'No acknowledged commit was lost.'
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
  const why = {
    setup: cause === null ? '' : `, when ${cause}`,
    promotion: ', when an operator promoted this standby cluster',
    switchover: `, after a switchover${origin} that an operator requested`,
    failover: `, after a failover${origin}${cause === null ? '' : `, because ${cause}`}`,
  }[kind];
  // A record without a cause comes from a version that did not record `isLossless` either.
  const loss = kind === 'failover' && cause !== null && !isLossless ? ' Some commits may have been lost.' : '';
  const restart = restartedAtMs === null ? '' : ` PostgreSQL on ${to} was restarted at ${formatTime(restartedAtMs)}.`;
  return `${to} has been the primary since ${formatTime(atMs)}${why}.${loss}${restart}`;
}
