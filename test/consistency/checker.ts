// Checks reads for consistency anomalies, and defines which anomalies each consistency level rules out.

/**
 * The consistency levels, plus two kinds of read:
 * - `token`: a `session` read that was given the token of another session's write.
 * - `transaction`: a read of an `eventual` session in a transaction that writes afterwards.
 */
export const CHECKED_LEVELS = ['strong', 'transaction', 'session', 'token', 'bounded', 'eventual'] as const;
export type CheckedLevel = (typeof CHECKED_LEVELS)[number];

/** The values that a read may be required to see, captured before it is sent. */
export interface ReadExpectation {
  /** The key's highest value whose write had been acknowledged to any client. */
  readonly acknowledged: number;
  /** The highest value acknowledged long enough ago that a `bounded` read must see it. */
  readonly acknowledgedBeforeBound: number;
  /** The highest value that the session itself had written, or had received through a token. */
  readonly own: number;
  /** The highest value that the session had read. */
  readonly seen: number;
}

export interface CounterRead extends ReadExpectation {
  readonly level: CheckedLevel;
  readonly value: number;
}

/** A read of a list to which a single writer appends 1, 2, 3 and so on. */
export interface ListRead {
  readonly level: CheckedLevel;
  readonly items: readonly number[];
  /** The values whose append had been acknowledged when the response arrived. */
  readonly acknowledged: ReadonlySet<number>;
}

/** Counts of each kind of anomaly. {@link FORBIDDEN_ANOMALIES} lists those that each level rules out. */
export interface Anomalies {
  /** The read missed a write that was acknowledged to any client before it began. */
  stale: number;
  /** The read missed a write of its own session or its token. */
  staleOwn: number;
  /** The read returned an older value than an earlier read of the session. */
  nonMonotonic: number;
  /** The read missed a write older than the lag bound. */
  overBound: number;
  /** The read showed a later append to a list but not an earlier, acknowledged one, or an increment was lost. */
  lost: number;
  /** The read returned the result for another session's role or settings. */
  foreign: number;
}

export type Anomaly = keyof Anomalies;

export const FORBIDDEN_ANOMALIES: Readonly<Record<CheckedLevel, readonly Anomaly[]>> = {
  strong: ['stale', 'staleOwn', 'nonMonotonic', 'overBound', 'lost', 'foreign'],
  transaction: ['stale', 'staleOwn', 'nonMonotonic', 'overBound', 'lost', 'foreign'],
  session: ['staleOwn', 'nonMonotonic', 'lost', 'foreign'],
  token: ['staleOwn', 'nonMonotonic', 'lost', 'foreign'],
  bounded: ['overBound', 'lost', 'foreign'],
  eventual: ['lost', 'foreign'],
};

export function noAnomalies(): Anomalies {
  return { stale: 0, staleOwn: 0, nonMonotonic: 0, overBound: 0, lost: 0, foreign: 0 };
}

/** Returns all anomalies of a counter read, whether or not its level forbids them. */
export function checkCounterRead(read: CounterRead): readonly Anomaly[] {
  const found: Anomaly[] = [];
  if (read.value < read.acknowledged) found.push('stale');
  if (read.value < read.own) found.push('staleOwn');
  if (read.value < read.seen) found.push('nonMonotonic');
  if (read.value < read.acknowledgedBeforeBound) found.push('overBound');
  return found;
}

/**
 * Checks a list read. The list may lack its latest values, but must not have gaps at acknowledged values, duplicates or
 * values out of order.
 */
export function checkListRead({ items, acknowledged }: ListRead): readonly Anomaly[] {
  const last = items.at(-1) ?? 0;
  const present = new Set(items);
  for (let n = 1; n < last; n++) if (acknowledged.has(n) && !present.has(n)) return ['lost'];
  return items.some((n, i) => i > 0 && n <= (items[i - 1] as number)) ? ['lost'] : [];
}

/** Counts anomalies by level, and keeps descriptions of the first few violations. */
export class AnomalyCounts {
  readonly counts: Record<CheckedLevel, Anomalies> = {
    strong: noAnomalies(),
    transaction: noAnomalies(),
    session: noAnomalies(),
    token: noAnomalies(),
    bounded: noAnomalies(),
    eventual: noAnomalies(),
  };
  readonly broken: string[] = [];

  record(level: CheckedLevel, anomalies: readonly Anomaly[], describe: () => string): void {
    for (const anomaly of anomalies) {
      this.counts[level][anomaly] += 1;
      if (FORBIDDEN_ANOMALIES[level].includes(anomaly) && this.broken.length < 20)
        this.broken.push(`${level}: ${anomaly}: ${describe()}`);
    }
  }

  /** True if no level has shown an anomaly that it forbids. */
  get hasNoViolations(): boolean {
    return CHECKED_LEVELS.every(level =>
      FORBIDDEN_ANOMALIES[level].every(anomaly => this.counts[level][anomaly] === 0),
    );
  }
}
