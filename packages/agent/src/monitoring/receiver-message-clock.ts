// Measures the age of the walreceiver's last message in a way that is safe against changes of the system clock.

/** The walreceiver's last message, as PostgreSQL reports it. Times are based on the server's wall clock. */
export interface WalReceiverLastMessage {
  /** Process ID of the walreceiver. */
  readonly pid: number;
  /** The receipt timestamp as text, or null if no message has arrived yet. */
  readonly receivedAt: string | null;
  /**
   * Age of the message according to the server's wall clock. The clock may have been adjusted since the message
   * arrived.
   */
  readonly ageMs: number;
}

/**
 * Tracks the age of the walreceiver's last message on a monotonic clock.
 *
 * PostgreSQL records the receipt time by the wall clock, which can jump. A changed timestamp only proves that a message
 * arrived since the previous observation, so the reported age is clamped to the time between the two observations.
 */
export class WalReceiverMessageAgeTracker {
  #lastMessage: { readonly pid: number; readonly receivedAt: string } | null = null;
  #receivedAtMs = 0;
  #observedAtMs = Number.NEGATIVE_INFINITY;

  /**
   * Records an observation, and returns the age of the last message in milliseconds, or infinity if there is no
   * message. Call this for every observation of the server, and pass null if there is no walreceiver.
   */
  update(message: WalReceiverLastMessage | null, nowMs: number): number {
    const sinceLastObservationMs = nowMs - this.#observedAtMs;
    this.#observedAtMs = nowMs;
    if (!message || message.receivedAt === null) {
      this.#lastMessage = null;
      return Number.POSITIVE_INFINITY;
    }
    const { pid, receivedAt, ageMs } = message;
    if (this.#lastMessage?.pid !== pid || this.#lastMessage.receivedAt !== receivedAt) {
      this.#lastMessage = { pid, receivedAt };
      this.#receivedAtMs = nowMs - Math.min(Math.max(0, ageMs), sinceLastObservationMs);
    }
    return nowMs - this.#receivedAtMs;
  }
}
