// Summarizes the outcomes of the transactions and statements that a failover interrupted.

/**
 * Labels for the outcomes of work interrupted by the loss of a primary. The keys are causes in {@link
 * RouterCounters.retries}.
 */
const OUTCOME_LABELS = {
  'carried-over': 'open transactions that went on elsewhere',
  'commit-committed': 'commits without an answer that were there',
  'commit-rolled-back': 'commits without an answer that were not there, to be made again',
  lost: 'statements that were run again',
  differs: 'transactions that had to end, since an answer was another one there',
  'given-up': 'transactions that had to end, since they could not be done again',
  'commit-unknown': 'commits whose outcome is unknown',
  'session-closed': 'sessions that were closed, since they had lost locks, notifications or other state',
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

/** Formats the counts as a sentence for the event log. */
export function formatInterruptedWorkCounts(counts: InterruptedWorkCounts): string {
  const phrases = Object.entries(OUTCOME_LABELS).flatMap(([outcome, label]) => {
    const count = counts[outcome as Outcome];
    return count === undefined ? [] : [`${label}: ${count}`];
  });
  return `What became of interrupted work since the last change of the primary: ${phrases.join('; ')}.`;
}
