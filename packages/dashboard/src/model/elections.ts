// Lists the changes of primary. Their phases and times come from the history of terms, as the API has computed them.
// The event log adds explanations, and the elections that have no winner. As in Raft, a term is a numbered period with
// one primary, and each election starts a new term.

import type { ClusterEvent, FailoverTiming, PrimaryChangeKind } from '@understudy/core/cluster';
import type { TimedTermRecord } from '../../../server/src/api/types.ts';
import { classifyTrigger } from './format.ts';

/** The change of primary that began a term. */
export interface Election extends FailoverTiming {
  readonly term: number;
  readonly cause: PrimaryChangeKind | 'restore' | 'first';
  readonly outcome: 'complete' | 'under-way' | 'superseded';
  readonly from: string | null;
  readonly to: string | null;
  /** The wall-clock time at which the last completed phase ended. */
  readonly endedAtMs: number;
  /** Why the election started, as a message for display. */
  readonly reason: string;
  /** Why the new primary was chosen, as a message for display. Null if the event log does not record the choice. */
  readonly winnerReason: string | null;
  readonly lostBytes: number;
  /** The routers' messages about the client work that this change of primary interrupted. */
  readonly interruptedWork: readonly string[];
}

const MAX_ELECTIONS = 50;

/** Returns the known changes of primary, newest first, up to `MAX_ELECTIONS`. */
export function buildElections(
  events: readonly ClusterEvent[],
  history: readonly TimedTermRecord[],
): readonly Election[] {
  // The history may not have been fetched yet, or may have lost its oldest records.
  const oldestTerm = history[0]?.term ?? Number.POSITIVE_INFINITY;
  const raisedTerms = events.flatMap(({ kind, term }) =>
    kind === 'term-raised' && term !== null && term > oldestTerm ? [term] : [],
  );
  return [...new Set([...raisedTerms, ...history.map(({ term }) => term)])]
    .sort((a, b) => b - a)
    .slice(0, MAX_ELECTIONS)
    .map((term, i) =>
      buildElection(
        term,
        i === 0,
        events.filter(event => event.term === term),
        history,
      ),
    );
}

/** Returns the time from `startedAtMs` to the end of the last completed phase. */
export function electionDurationMs({ phases }: FailoverTiming): number {
  return phases.reduce((sum, phase) => sum + phase.ms, 0);
}

/** Returns a text such as `Failover: n1 → n2`. */
export function formatElectionTitle({ cause, from, to }: Election): string {
  if (cause === 'first') return `First primary: ${to}`;
  const name = cause.charAt(0).toUpperCase() + cause.slice(1);
  if (from !== null && from === to) return `${name}: ${to} remains the primary`;
  return `${name}: ${from ?? '?'} → ${to ?? '…'}`;
}

/** A moment that the charts mark. `atMs` is a wall-clock time. */
export interface ChartMark {
  readonly atMs: number;
  readonly label: string;
}

/** Marks the start of each change of primary from `sinceMs` on, newest first. */
export function toChartMarks(elections: readonly Election[], sinceMs: number): readonly ChartMark[] {
  return elections
    .filter(
      ({ cause, outcome, startedAtMs }) => cause !== 'first' && outcome !== 'superseded' && startedAtMs >= sinceMs,
    )
    .map(election => ({ atMs: election.startedAtMs, label: formatElectionTitle(election) }));
}

/** A term that began without an election, such as that of a restore, has no phases and is complete at once. */
export function isChangeComplete({ timing }: TimedTermRecord): boolean {
  return timing.totalMs !== null || timing.phases.length === 0;
}

function buildElection(
  term: number,
  isNewest: boolean,
  termEvents: readonly ClusterEvent[],
  history: readonly TimedTermRecord[],
): Election {
  const record = history.find(candidate => candidate.term === term);
  const start = termEvents.find(({ kind }) => kind === 'term-raised');
  const timing = record?.timing ?? { startedAtMs: start!.atMs, phases: [], totalMs: null };
  const trigger = record?.trigger ?? start!.inputs['trigger'];
  return {
    ...timing,
    term,
    cause: trigger === 'bootstrap' ? 'first' : trigger === 'restore' ? trigger : classifyTrigger(String(trigger)),
    outcome: record && isChangeComplete(record) ? 'complete' : isNewest ? 'under-way' : 'superseded',
    from: history.findLast(candidate => candidate.term < term)?.primary ?? null,
    to: record?.primary ?? null,
    endedAtMs: timing.startedAtMs + electionDurationMs(timing),
    reason: record?.cause ? `Cause: ${record.cause}.` : (start?.message ?? record!.reason),
    winnerReason: termEvents.find(({ kind }) => kind === 'primary-elected')?.message ?? null,
    lostBytes: record?.lostBytes ?? 0,
    interruptedWork: termEvents.filter(({ kind }) => kind === 'work-interrupted').map(({ message }) => message),
  };
}
