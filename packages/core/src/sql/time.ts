// The built-in functions whose results depend on the current time.

/** The functions and keywords that return the current date or time. */
export const TELLING_TIME: readonly string[] = [
  'now',
  'transaction_timestamp',
  'statement_timestamp',
  'clock_timestamp',
  'timeofday',
  'current_date',
  'current_time',
  'current_timestamp',
  'localtime',
  'localtimestamp',
];
/** age() is included because with one argument it measures from the current date. */
const NAMES: ReadonlySet<string> = new Set([...TELLING_TIME, 'age']);

export const tellsTime = (name: string): boolean => NAMES.has(name);
