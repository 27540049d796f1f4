// Detects that the agent is short of CPU, so that other members do not take its late reports for a failure. HashiCorp's
// Lifeguard extends failure detection in the same way (arXiv:1707.00788).

/** The agent counts as overloaded if it waits for a CPU for this fraction of a sampling interval. */
const MIN_WAIT_FRACTION = 0.25;
const SAMPLE_INTERVAL_MS = 1000;
/** An agent with little to do seldom waits, even on an overloaded machine, so one such sample counts for this long. */
const HOLD_MS = 5000;

export class OverloadDetector {
  readonly #readCpuWaitMs: () => number | null;
  #sample: { readonly atMs: number; readonly waitMs: number } | null = null;
  #overloadedAtMs = Number.NEGATIVE_INFINITY;

  /** @param readCpuWaitMs Returns the total time that the agent has waited for a CPU, or null if that is unknown. */
  constructor(readCpuWaitMs: () => number | null) {
    this.#readCpuWaitMs = readCpuWaitMs;
  }

  /** Takes a sample if one is due, and returns true if the agent is overloaded. */
  update(nowMs: number): boolean {
    const last = this.#sample;
    if (last === null || nowMs - last.atMs >= SAMPLE_INTERVAL_MS) {
      const waitMs = this.#readCpuWaitMs() ?? 0;
      if (last !== null && waitMs - last.waitMs >= (nowMs - last.atMs) * MIN_WAIT_FRACTION)
        this.#overloadedAtMs = nowMs;
      this.#sample = { atMs: nowMs, waitMs };
    }
    return nowMs - this.#overloadedAtMs < HOLD_MS;
  }
}
