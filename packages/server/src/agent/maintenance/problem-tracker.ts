// Tracks the problems that maintenance has found on the local server, for alarms and for the member's report.

import type { EventDraft, EventKind, ServerProblem } from '@understudy/core/cluster';
import { ALARMS, type ServerProblemCode } from '@understudy/core/failover';

/** Problems that may clear up by themselves, or are repaired quickly, are reported only after this time. */
const GRACE_PERIOD_MS = 5000;
const TRANSIENT_CODES: ReadonlySet<ServerProblemCode> = new Set(['login-refused', 'own-objects-lost']);

/** The set of current problems on the local server. Emits one event when a problem appears and one when it clears. */
export class ProblemTracker {
  readonly #now: () => number;
  readonly #firstSeenAtMs = new Map<ServerProblemCode, number>();
  readonly #emit: (kind: EventKind, message: string, inputs: EventDraft['inputs']) => void;
  readonly #active = new Map<ServerProblemCode, string>();

  constructor(now: () => number, emit: (kind: EventKind, message: string, inputs: EventDraft['inputs']) => void) {
    this.#now = now;
    this.#emit = emit;
  }

  /** Sets the state of one problem. `description` is usually the server's error message, and is null if the problem is absent. Reports and events carry it in their `words` field. */
  update(code: ServerProblemCode, words: string | null): void {
    const previous = this.#active.get(code) ?? null;
    if (words === null) this.#firstSeenAtMs.delete(code);
    if (words === previous) return;
    if (words === null) {
      this.#active.delete(code);
      this.#emit('alarm-cleared', `No longer: ${code}.`, { code });
      return;
    }
    const sinceMs = this.#firstSeenAtMs.get(code) ?? this.#now();
    this.#firstSeenAtMs.set(code, sinceMs);
    if (TRANSIENT_CODES.has(code) && this.#now() - sinceMs < GRACE_PERIOD_MS) return;
    this.#active.set(code, words);
    const { sentence, remedy } = ALARMS[code];
    if (previous === null) this.#emit('alarm', `${words}: ${sentence} ${remedy}`, { code, words });
  }

  get all(): readonly ServerProblem[] {
    return [...this.#active].map(([code, words]) => ({ code, words }));
  }
}
