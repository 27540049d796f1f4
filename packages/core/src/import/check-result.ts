// The result type of the checks that run before a server is copied, with one constructor for each severity.

/** The result of one check. Level `stop` blocks the copy, and level `warn` needs the attention of the operator. */
export interface CheckResult {
  readonly level: 'note' | 'warn' | 'stop';
  readonly message: string;
  /** Advice for the operator, or null if no action is needed. */
  readonly action: string | null;
}

const SEVERITY_ORDER = { stop: 0, warn: 1, note: 2 } as const;

export const blockingResult = (message: string, action: string): CheckResult => ({
  level: 'stop',
  message,
  action,
});
export const warningResult = (message: string, action: string | null = null): CheckResult => ({
  level: 'warn',
  message,
  action,
});
export const informationalResult = (message: string, action: string | null = null): CheckResult => ({
  level: 'note',
  message,
  action,
});

/** Returns the results in display order, most severe first. */
export function sortBySeverity(checks: readonly CheckResult[]): readonly CheckResult[] {
  return checks.toSorted((a, b) => SEVERITY_ORDER[a.level] - SEVERITY_ORDER[b.level]);
}

/** Formats at most ten names for a message, followed by the number of the others. */
export function formatNameList(names: readonly string[]): string {
  const shown = names.slice(0, 10).join(', ');
  return names.length > 10 ? `${shown} and ${names.length - 10} more` : shown;
}
