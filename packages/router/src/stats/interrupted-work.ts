// Summarizes the outcomes of the transactions and statements that a failover interrupted.

/**
 * The subject and predicate for each outcome of work interrupted by the loss of a primary, the worst first. The keys
 * are causes in {@link RouterCounters.retries}.
 */
const OUTCOME_LABELS = {
  'commit-unknown': ['COMMIT', 'may or may not have been applied (error 08007): check the data'],
  differs: ['transaction', 'failed with error 40001, because of different results on the new primary'],
  'given-up': ['transaction', 'had to be rolled back, with an error to the client'],
  'session-closed': ['session', 'had to be closed, because of lost locks, notifications or other session state'],
  'commit-rolled-back': ['COMMIT', 'did not take effect, so the router ran the work again or reported the rollback'],
  'commit-committed': ['COMMIT', 'reached the new primary, and the client was told of the success'],
  'carried-over': ['open transaction', 'continued on the new primary without an error'],
  lost: ['statement', 'had to be sent again'],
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
  const phrases = Object.entries(OUTCOME_LABELS).flatMap(([outcome, [subject, predicate]]) => {
    const count = counts[outcome as Outcome];
    return count === undefined ? [] : [`${count} ${subject}${count === 1 ? '' : 's'} ${predicate}`];
  });
  return `Client work that the change of the primary interrupted: ${phrases.join('; ')}.`;
}
