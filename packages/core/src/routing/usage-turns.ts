// Decides when a frequent read takes a turn on the primary. Each server counts only the index scans that it has run,
// and people and tools drop the indexes for which the primary has counted none.

export const USAGE_TURNS = {
  /** At most one in this many runs takes a turn. */
  minRuns: 100,
  /** The time from a read's first run to its first turn. */
  firstDelayMs: 5_000,
  /** Further turns cover other parameters and tenants, new indexes, and a new primary. */
  intervalMs: 60_000,
};

/** A turn is offered again after this many runs, because the primary may have had no connection to spare. */
const RUNS_BETWEEN_OFFERS = 10;

/** The turns of one read. */
export class UsageTurns {
  #runsLeft = USAGE_TURNS.minRuns;
  #dueAtMs: number;

  constructor(nowMs: number) {
    this.#dueAtMs = nowMs + USAGE_TURNS.firstDelayMs;
  }

  /** Returns true if the run that begins now belongs on the primary, provided that a turn {@link isDue}. */
  countRun(): boolean {
    if (--this.#runsLeft > 0) return false;
    this.#runsLeft = RUNS_BETWEEN_OFFERS;
    return true;
  }

  isDue(nowMs: number): boolean {
    return nowMs >= this.#dueAtMs;
  }

  recordTurn(nowMs: number): void {
    this.#runsLeft = USAGE_TURNS.minRuns;
    this.#dueAtMs = nowMs + USAGE_TURNS.intervalMs;
  }
}
