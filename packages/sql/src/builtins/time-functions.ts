// The built-in functions whose results depend on the current time.

/** The functions and keywords that return the current date or time. */
export const CURRENT_TIME_FUNCTIONS: readonly string[] = [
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
/** The current-time functions plus age(), which measures from the current date when it has one argument. */
const TIME_DEPENDENT_FUNCTIONS: ReadonlySet<string> = new Set([...CURRENT_TIME_FUNCTIONS, 'age']);

export const isTimeDependentFunction = (name: string): boolean => TIME_DEPENDENT_FUNCTIONS.has(name);
