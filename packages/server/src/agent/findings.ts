// Tracks the problems that maintenance has found on the local server, for alarms and for the member's report.

import type { EventDraft, EventKind, Finding } from '@understudy/core/cluster';
import { ALARMS, type FindingCode } from '@understudy/core/failover';

/** Problems that may clear up by themselves, or are repaired quickly, are reported only after this time. */
const PATIENCE_MS = 5000;
const PASSING: ReadonlySet<FindingCode> = new Set(['login-refused', 'own-objects-lost']);

/** The set of current problems on the local server. Emits one event when a problem appears and one when it clears. */
export class Findings {
  readonly #now: () => number;
  readonly #since = new Map<FindingCode, number>();
  readonly #say: (kind: EventKind, message: string, inputs: EventDraft['inputs']) => void;
  readonly #found = new Map<FindingCode, string>();

  constructor(now: () => number, say: (kind: EventKind, message: string, inputs: EventDraft['inputs']) => void) {
    this.#now = now;
    this.#say = say;
  }

  /** Sets the state of one problem. `words` is the server's own description of it, or null if the problem is absent. */
  note(code: FindingCode, words: string | null): void {
    const before = this.#found.get(code) ?? null;
    if (words === null) this.#since.delete(code);
    if (words === before) return;
    if (words === null) {
      this.#found.delete(code);
      this.#say('alarm-cleared', `No longer: ${code}.`, { code });
      return;
    }
    const sinceMs = this.#since.get(code) ?? this.#now();
    this.#since.set(code, sinceMs);
    if (PASSING.has(code) && this.#now() - sinceMs < PATIENCE_MS) return;
    this.#found.set(code, words);
    const { sentence, remedy } = ALARMS[code];
    if (before === null) this.#say('alarm', `${words}: ${sentence} ${remedy}`, { code, words });
  }

  get all(): readonly Finding[] {
    return [...this.#found].map(([code, words]) => ({ code, words }));
  }
}
