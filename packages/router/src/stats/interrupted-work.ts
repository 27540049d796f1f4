// Summarizes the outcomes of the transactions and statements that a failover interrupted.

/** The headings of the report, in the order of what an operator has to do. */
const GROUPS = {
  check: 'Check the data',
  error: 'Clients got an error, and must try again',
  unnoticed: 'Clients noticed only a delay',
  retried: 'The router tried again',
} as const;

/**
 * The group, subject and predicate for each outcome of work interrupted by the loss of a primary. The keys are causes
 * in {@link RouterCounters.retries}.
 */
const OUTCOME_LABELS = {
  'commit-unknown': ['check', 'transaction', 'may or may not have committed (the client got error 08007)'],
  differs: [
    'error',
    'transaction',
    'rolled back with error 40001, because the router could not repeat the work on the new primary with the same results',
  ],
  'given-up': ['error', 'transaction', 'rolled back, because the router could not repeat the work'],
  failed: ['error', 'statement', 'found no server, or could not be run again'],
  'session-closed': ['error', 'session', 'closed, because locks, notifications or other session state were lost'],
  'commit-committed': ['unnoticed', 'COMMIT', 'had reached the new primary, and succeeded'],
  'carried-over': ['unnoticed', 'open transaction', 'continued on the new primary'],
  'commit-rolled-back': ['retried', 'transaction', 'whose COMMIT had not taken effect'],
  lost: ['retried', 'statement', 'whose answer was lost'],
} as const;

type Outcome = keyof typeof OUTCOME_LABELS;
export type InterruptedWorkCounts = Readonly<Partial<Record<Outcome, number>>>;

/**
 * Delays of the two reports after a change of primary. The first report covers most of the interrupted work. The second
 * covers clients that were idle in a transaction, because they notice the failover only at their next statement.
 */
const REPORT_DELAYS_MS = [3_000, 30_000];

/**
 * Reports the outcomes of interrupted work some time after each change of primary. Each report covers the time since
 * the previous report, and is skipped if no work was interrupted.
 */
export class InterruptedWorkReporter {
  readonly #retryCountsByCause: ReadonlyMap<string, number>;
  readonly #onReport: (term: number, counts: InterruptedWorkCounts) => void;
  #reportedTotals: InterruptedWorkCounts = {};
  #timers: readonly NodeJS.Timeout[] = [];

  constructor(retries: ReadonlyMap<string, number>, onReport: (term: number, counts: InterruptedWorkCounts) => void) {
    this.#retryCountsByCause = retries;
    this.#onReport = onReport;
  }

  /**
   * Call this when a new primary starts taking writes. `term` is the number that increases with each change of primary.
   */
  onPrimaryChange(term: number): void {
    this.stop();
    this.#timers = REPORT_DELAYS_MS.map(ms => setTimeout(() => this.#report(term), ms).unref());
  }

  stop(): void {
    for (const timer of this.#timers) clearTimeout(timer);
  }

  #report(term: number): void {
    const current = Object.fromEntries(
      Object.keys(OUTCOME_LABELS).map(outcome => [outcome, this.#retryCountsByCause.get(outcome) ?? 0]),
    ) as InterruptedWorkCounts;
    const counts = diffInterruptedWorkCounts(this.#reportedTotals, current);
    this.#reportedTotals = current;
    if (Object.keys(counts).length > 0) this.#onReport(term, counts);
  }
}

/** Returns the increase of each count, omitting those that did not increase. */
export function diffInterruptedWorkCounts(
  previous: InterruptedWorkCounts,
  current: InterruptedWorkCounts,
): InterruptedWorkCounts {
  const increases = Object.entries(current).map(
    ([outcome, count]) => [outcome, count - (previous[outcome as Outcome] ?? 0)] as const,
  );
  return Object.fromEntries(increases.filter(([, count]) => count > 0));
}

/** Formats the counts for the event log, with one sentence for each group. */
export function formatInterruptedWorkCounts(counts: InterruptedWorkCounts): string {
  const sentences = Object.entries(GROUPS).flatMap(([name, heading]) => {
    const phrases = Object.entries(OUTCOME_LABELS).flatMap(([outcome, [group, subject, predicate]]) => {
      const count = counts[outcome as Outcome];
      return group !== name || count === undefined ? [] : [`${count} ${subject}${count === 1 ? '' : 's'} ${predicate}`];
    });
    return phrases.length === 0 ? [] : [`${heading}: ${phrases.join('; ')}.`];
  });
  return ['The change of the primary interrupted client work.', ...sentences].join(' ');
}
