/** What was seen of a server that is to be adopted. `stop`: it cannot be adopted as it is; `warn`: it can, and somebody should know. */
export interface Finding {
  readonly level: 'ok' | 'note' | 'warn' | 'stop';
  readonly message: string;
  /** What to do; null: nothing. */
  readonly action: string | null;
}

const RANK = { stop: 0, warn: 1, note: 2, ok: 3 } as const;

export const stop = (message: string, action: string): Finding => ({ level: 'stop', message, action });
export const warn = (message: string, action: string | null = null): Finding => ({ level: 'warn', message, action });
export const note = (message: string, action: string | null = null): Finding => ({ level: 'note', message, action });
export const ok = (message: string): Finding => ({ level: 'ok', message, action: null });

/** In the order in which they are shown. */
export function worstFirst(findings: readonly Finding[]): readonly Finding[] {
  return findings.toSorted((a, b) => RANK[a.level] - RANK[b.level]);
}
