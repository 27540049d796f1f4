// What the ledger test asks of an application, and how it judges the rows that a write has left.

export const COMMITTED = 'committed';
const THEN = ', then ';

export interface Application {
  /** Stores the token. Resolves to {@link COMMITTED}, or to the error that the application got. */
  write(token: string): Promise<string>;
  /** Makes a script begin its next write in a new process. A stack keeps running. */
  stop(): void;
  /** Called on the healthy cluster, when no earlier write will be counted again. */
  forgetWrites?(): Promise<void>;
}

/**
 * Marks the row of a second write that relies on the first, as a DELETE relies on the copy to an archive. The result
 * contains the token.
 */
export const dependentToken = (token: string): string => `${token}-dependent`;

/** Returns the outcome of a write that a dependent one has followed. */
export const joinOutcomes = (first: string, dependent: string): string =>
  first === dependent ? first : `${first}${THEN}${dependent}`;

/** The numbers of rows with a token. */
export interface Rows {
  readonly first: number;
  readonly dependent: number;
}

export type WrongRows =
  'not stored' | 'stored in part' | 'stored twice' | 'stored despite an error' | 'only the dependent write is stored';

/** Returns how the rows contradict the outcome, or null. `isInDoubt` allows a first write that failed to be stored. */
export function compareRows(rows: Rows, expected: Rows, outcome: string, isInDoubt = false): WrongRows | null {
  if (expected.dependent === 0) return compareCount(rows.first, expected.first, outcome, isInDoubt);
  if (rows.first === 0 && rows.dependent > 0) return 'only the dependent write is stored';
  const [first = outcome, dependent = first] = outcome.split(THEN);
  return (
    compareCount(rows.first, expected.first, first, isInDoubt) ??
    compareCount(rows.dependent, expected.dependent, dependent, false)
  );
}

function compareCount(rows: number, expected: number, outcome: string, isInDoubt: boolean): WrongRows | null {
  if (rows > expected) return 'stored twice';
  if (rows === 0) return outcome === COMMITTED ? 'not stored' : null;
  if (rows < expected) return 'stored in part';
  return outcome === COMMITTED || isInDoubt ? null : 'stored despite an error';
}
