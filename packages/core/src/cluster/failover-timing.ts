// Splits a failover or a switchover into phases. The commands, the events, the tour, the dashboard and the metrics all
// take their times from here, so that they agree.

import type { TermRecord } from './state.ts';

/**
 * The phases in order. A failover begins with `detection`, and a switchover with `shutdown`.
 *
 * - `detection`: from the first sign of the failure until an election starts. An exit of the postmaster starts one at
 *   once.
 * - `shutdown`: from the request until open transactions have ended and the old primary has shut down.
 * - `election`: the replicas stop streaming, and the one with the most WAL is chosen.
 * - `promotion`: that replica finishes recovery and starts a new timeline.
 * - `catch-up`: enough synchronous standbys flush the start of that timeline. Routers then send writes again.
 */
export const FAILOVER_PHASES = ['detection', 'shutdown', 'election', 'promotion', 'catch-up'] as const;
export type FailoverPhaseName = (typeof FAILOVER_PHASES)[number];

export interface FailoverPhase {
  readonly name: FailoverPhaseName;
  /** Whole milliseconds. */
  readonly ms: number;
}

export interface FailoverTiming {
  /** Wall-clock time. */
  readonly startedAtMs: number;
  /** The completed phases. Each begins when the one before it ends. */
  readonly phases: readonly FailoverPhase[];
  /** The sum of the phases, or null if there are none or the new primary accepts no writes yet. */
  readonly totalMs: number | null;
}

/**
 * Returns the timing of the change of primary that began a term. The record's times come from the clocks of several
 * members, so a phase that seems to end before it began lasts 0 ms. A term that began without an election, such as
 * the first one or that of a restore, has no phases. Neither has one whose end precedes an earlier step: a clock was
 * set back, so the duration is unknown.
 */
export function computeFailoverTiming(record: TermRecord): FailoverTiming {
  const startedAtMs = Math.round(record.raisedAtMs - (record.detectMs ?? 0));
  const latestStepMs = Math.max(record.raisedAtMs, record.electedAtMs, record.promotedAtMs ?? 0);
  const isOutOfOrder = record.establishedAtMs !== null && record.establishedAtMs < latestStepMs;
  if (record.detectMs === null || isOutOfOrder) return { startedAtMs, phases: [], totalMs: null };
  const ends = [
    [record.trigger === 'switchover' ? 'shutdown' : 'detection', record.raisedAtMs],
    ['election', record.electedAtMs],
    ['promotion', record.promotedAtMs],
    ['catch-up', record.establishedAtMs],
  ] as const;
  const phases: FailoverPhase[] = [];
  let elapsedMs = 0;
  for (const [name, endMs] of ends) {
    if (endMs === null) continue;
    const ms = Math.max(0, Math.round(endMs) - startedAtMs - elapsedMs);
    phases.push({ name, ms });
    elapsedMs += ms;
  }
  return { startedAtMs, phases, totalMs: record.establishedAtMs === null ? null : elapsedMs };
}

/** Returns a text such as `192 ms (detection 12 ms, election 50 ms, …)`, or null if the change is not complete. */
export function formatFailoverTiming({ phases, totalMs }: FailoverTiming): string | null {
  return totalMs === null ? null : `${totalMs} ms (${phases.map(({ name, ms }) => `${name} ${ms} ms`).join(', ')})`;
}

/**
 * Returns `message`, followed by a sentence with the timing of the change of primary that began `term`. The sentence is
 * left out if the history has no complete timing for the term.
 */
export function appendFailoverTiming(message: string, history: readonly TermRecord[], term: number | null): string {
  const record = history.find(candidate => candidate.term === term);
  const timing = record && formatFailoverTiming(computeFailoverTiming(record));
  return timing ? `${message} Duration: ${timing}.` : message;
}
