// Tracks the problems that maintenance has found on the local server, for the member's report.

import type { ServerProblem } from '@understudy/core/cluster';
import { AGENT_ALARMS, type AgentAlarmCode } from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';

/** A transient problem is reported only after it has lasted this long. */
const GRACE_PERIOD_MS = 5000;

/** The set of current problems on the local server. */
export class ServerProblemTracker {
  readonly #firstSeenAtMs = new Map<AgentAlarmCode, number>();
  readonly #descriptionsByCode = new Map<AgentAlarmCode, string>();

  /**
   * Sets or clears one problem. `description` is usually the server's error message. It is null if there is no problem,
   * or if the check does not apply at present.
   */
  update(code: AgentAlarmCode, description: string | null): void {
    if (description === null) {
      this.#firstSeenAtMs.delete(code);
      this.#descriptionsByCode.delete(code);
      return;
    }
    const sinceMs = this.#firstSeenAtMs.get(code) ?? monotonicMs();
    this.#firstSeenAtMs.set(code, sinceMs);
    if (!AGENT_ALARMS[code].isTransient || monotonicMs() - sinceMs >= GRACE_PERIOD_MS)
      this.#descriptionsByCode.set(code, description);
  }

  get activeProblems(): readonly ServerProblem[] {
    return [...this.#descriptionsByCode].map(([code, words]) => ({ code, words }));
  }
}
