// The result type of the checks that run before a PostgreSQL server is adopted as a cluster member, with one constructor for each severity.

/**
 * The result of one check of a server that is to be adopted. Level `stop` blocks the adoption. Level `warn` allows it,
 * but needs the operator's attention.
 */
export interface AdoptionCheck {
  readonly level: 'ok' | 'note' | 'warn' | 'stop';
  readonly message: string;
  /** What the operator should do, or null if no action is needed. */
  readonly action: string | null;
}

const SEVERITY_ORDER = { stop: 0, warn: 1, note: 2, ok: 3 } as const;

export const blockingCheck = (message: string, action: string): AdoptionCheck => ({ level: 'stop', message, action });
export const warningCheck = (message: string, action: string | null = null): AdoptionCheck => ({
  level: 'warn',
  message,
  action,
});
export const noteCheck = (message: string, action: string | null = null): AdoptionCheck => ({
  level: 'note',
  message,
  action,
});
export const passedCheck = (message: string): AdoptionCheck => ({ level: 'ok', message, action: null });

/** Returns the results in display order, most severe first. */
export function sortBySeverity(checks: readonly AdoptionCheck[]): readonly AdoptionCheck[] {
  return checks.toSorted((a, b) => SEVERITY_ORDER[a.level] - SEVERITY_ORDER[b.level]);
}
