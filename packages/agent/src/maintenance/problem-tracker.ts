// Tracks the problems that maintenance has found on the local server, for alarms and for the member's report.

import { type EventKind, type MemberId, type ServerProblem, type UnsavedEvent } from '@understudy/core/cluster';
import {
  AGENT_ALARMS,
  type AgentAlarmCode,
  type AlarmEnding,
  formatAlarm,
  formatAlarmEnding,
} from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';

/** A transient problem is reported only after it has lasted this long. */
const GRACE_PERIOD_MS = 5000;

/** The set of current problems on the local server. Emits one event when a problem appears and one when it clears. */
export class ServerProblemTracker {
  readonly #member: MemberId;
  readonly #firstSeenAtMs = new Map<AgentAlarmCode, number>();
  readonly #emit: (kind: EventKind, message: string, inputs: UnsavedEvent['inputs']) => void;
  readonly #descriptionsByCode = new Map<AgentAlarmCode, string>();

  constructor(member: MemberId, emit: (kind: EventKind, message: string, inputs: UnsavedEvent['inputs']) => void) {
    this.#member = member;
    this.#emit = emit;
  }

  /**
   * Sets or clears one problem. `description` is usually the server's error message, and null clears the problem.
   * Reports and events carry the description in their `words` field.
   */
  update(code: AgentAlarmCode, description: string | null): void {
    if (description === null) return this.#end(code, { kind: 'cleared' });
    const previous = this.#descriptionsByCode.get(code) ?? null;
    if (description === previous) return;
    const alarm = AGENT_ALARMS[code];
    const sinceMs = this.#firstSeenAtMs.get(code) ?? monotonicMs();
    this.#firstSeenAtMs.set(code, sinceMs);
    if (alarm.isTransient && monotonicMs() - sinceMs < GRACE_PERIOD_MS) return;
    this.#descriptionsByCode.set(code, description);
    if (previous === null)
      this.#emit('alarm', formatAlarm(alarm, { member: this.#member, why: description }), { code, words: description });
  }

  /** Ends a problem whose check does not apply at present. `because` is a clause that says why. */
  markUnchecked(code: AgentAlarmCode, because: string): void {
    this.#end(code, { kind: 'unchecked', because });
  }

  #end(code: AgentAlarmCode, ending: AlarmEnding): void {
    this.#firstSeenAtMs.delete(code);
    if (!this.#descriptionsByCode.delete(code)) return;
    const message = formatAlarmEnding(AGENT_ALARMS[code], { member: this.#member }, ending);
    this.#emit('alarm-cleared', message, { code, ending: ending.kind });
  }

  get activeProblems(): readonly ServerProblem[] {
    return [...this.#descriptionsByCode].map(([code, words]) => ({ code, words }));
  }
}
