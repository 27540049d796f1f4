// The result type of the adoption checks, with one constructor for each severity.

/** The result of one check of a server that is to be adopted. Level `stop` blocks the adoption. Level `warn` allows it, but needs the operator's attention. */
export interface Finding {
  readonly level: 'ok' | 'note' | 'warn' | 'stop';
  readonly message: string;
  /** What the operator should do, or null if no action is needed. */
  readonly action: string | null;
}

const RANK = { stop: 0, warn: 1, note: 2, ok: 3 } as const;

export const stop = (message: string, action: string): Finding => ({ level: 'stop', message, action });
export const warn = (message: string, action: string | null = null): Finding => ({ level: 'warn', message, action });
export const note = (message: string, action: string | null = null): Finding => ({ level: 'note', message, action });
export const ok = (message: string): Finding => ({ level: 'ok', message, action: null });

/** Returns the results in display order, most severe first. */
export function worstFirst(findings: readonly Finding[]): readonly Finding[] {
  return findings.toSorted((a, b) => RANK[a.level] - RANK[b.level]);
}
