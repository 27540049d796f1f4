// Keeps a session on its connection to the primary while it may still call currval() or lastval().
//
// Those values stay with a backend. A call in the transaction that generated the value always finds it. A client that
// has called these functions in a later transaction, as PDO's lastInsertId() does in autocommit mode, will do so again
// right after its next write. Unlike a pin, the hold ends by itself, and the session survives the loss of the backend:
// a call without a value fails with 55000.

/** The time after its last request on the primary for which a session keeps the connection. */
export const SEQUENCE_HOLD_MS = 5_000;

/** The hold of one session. Times are in milliseconds on the monotonic clock. */
export class SequenceHold {
  /** Null unless the session reads sequence values outside the transactions that generate them. */
  #untilMs: number | null = null;

  /** Records a request that the primary has completed. */
  onCompleted(request: { readonly readsEarlierValue: boolean }, nowMs: number): void {
    if (request.readsEarlierValue || this.#untilMs !== null) this.#untilMs = nowMs + SEQUENCE_HOLD_MS;
  }

  /** Records that the session has discarded its sequence values. */
  end(): void {
    this.#untilMs = null;
  }

  /** Returns how much longer the session keeps its connection, or 0. */
  getRemainingMs(nowMs: number): number {
    return Math.max(0, (this.#untilMs ?? nowMs) - nowMs);
  }
}
