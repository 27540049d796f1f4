// Measures the age of the walreceiver's last message in a way that is safe against changes of the system clock.

/** The walreceiver's last message, as PostgreSQL reports it by the server's wall clock. */
export interface MessageReceipt {
  /** Process ID of the walreceiver. */
  readonly pid: number;
  /** The receipt timestamp as text, or null if no message has arrived yet. */
  readonly receivedAt: string | null;
  /** Age by the server's wall clock, which may have been changed since the message arrived. */
  readonly ageMs: number;
}

/**
 * Tracks the age of the walreceiver's last message on a monotonic clock.
 *
 * PostgreSQL records the receipt time by the wall clock, which can jump. A changed timestamp only proves that a message arrived since the previous observation, so the reported age is clamped to the time between the two observations.
 */
export class MessageClock {
  #known: { readonly pid: number; readonly receivedAt: string } | null = null;
  #heardAtMs = 0;
  #lookedAtMs = Number.NEGATIVE_INFINITY;

  /** Must be called for every observation, with null if there is no walreceiver. Returns the age in milliseconds, or infinity if there is no message. */
  note(receipt: MessageReceipt | null, nowMs: number): number {
    const sinceLookMs = nowMs - this.#lookedAtMs;
    this.#lookedAtMs = nowMs;
    if (!receipt || receipt.receivedAt === null) {
      this.#known = null;
      return Number.POSITIVE_INFINITY;
    }
    const { pid, receivedAt, ageMs } = receipt;
    if (this.#known?.pid !== pid || this.#known.receivedAt !== receivedAt) {
      this.#known = { pid, receivedAt };
      this.#heardAtMs = nowMs - Math.min(Math.max(0, ageMs), sinceLookMs);
    }
    return nowMs - this.#heardAtMs;
  }
}
