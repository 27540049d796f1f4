// Keeps a session on its connection to the primary between a write and the call of currval() or lastval() that is
// expected to follow it, as PDO's lastInsertId() does in autocommit mode.
//
// Those values stay with a backend, which a full pool gives to the next client at once. Unlike a pin, the hold is a
// guess: it ends by itself, it gives way to waiting clients, and a call without a value fails with 55000.

/** A session that has made such a call before keeps its connection for the next one for at most this long. */
export const SEQUENCE_HOLD_MS = 5_000;
/**
 * A call that directly follows its write arrives within this time. No hold lasts longer if the connection is wanted, or
 * if only other sessions have made the call after the same statement.
 */
export const GUESSED_HOLD_MS = 500;
/** A further call, as for another sequence, follows within this time. */
export const NEXT_CALL_MS = 50;

/** Shared by all runs of one statement. */
interface Write {
  precedesSequenceRead: boolean;
}

/** The hold of one session. Times are in milliseconds on the monotonic clock. */
export class SequenceHold {
  /** True once the session has read sequence values outside the transaction that generated them. */
  #readsEarlierValues = false;
  /** The session's last write, unless a call has followed it. */
  #unreadWrite: Write | null = null;
  #hold: { readonly sinceMs: number; renewedAtMs: number; readonly forMs: number; mustYield: boolean } | null = null;

  /** @param isUnlikelyToDraw True for UPDATE and DELETE, which hold nothing until a call has followed them. */
  onWrite(write: Write, isUnlikelyToDraw: boolean, nowMs: number): void {
    const earlier = this.#unreadWrite !== null && this.#readsEarlierValues ? this.#hold : null;
    this.#recordMissingCall();
    this.#unreadWrite = write;
    if (write.precedesSequenceRead || (this.#readsEarlierValues && !isUnlikelyToDraw)) {
      const forMs = this.#readsEarlierValues ? SEQUENCE_HOLD_MS : GUESSED_HOLD_MS;
      this.#hold = { sinceMs: nowMs, mustYield: false, ...earlier, renewedAtMs: nowMs, forMs };
    } else this.#hold = earlier;
  }

  /** The call after a transaction directly follows the commit, however long ago the write was. */
  onCommit(nowMs: number): void {
    if (this.#hold !== null) this.#hold.renewedAtMs = nowMs;
  }

  /** Records a call in a later transaction than that of the last write. */
  onEarlierValueRead(nowMs: number): void {
    if (this.#unreadWrite !== null) this.#unreadWrite.precedesSequenceRead = true;
    this.#readsEarlierValues = true;
    this.#unreadWrite = null;
    this.#hold = { sinceMs: nowMs, renewedAtMs: nowMs, forMs: NEXT_CALL_MS, mustYield: false };
  }

  end(): void {
    this.#hold = null;
  }

  get isExpectingRead(): boolean {
    return this.#hold !== null;
  }

  /** True if the session must give up its connection before its next write, which would renew the hold. */
  get mustYield(): boolean {
    return this.#hold?.mustYield === true;
  }

  /** Ends a hold whose call has not come in time. `isWanted` is true if the connection keeps another client waiting. */
  expire(nowMs: number, isWanted: boolean): void {
    const hold = this.#hold;
    if (hold === null) return;
    hold.mustYield = isWanted && nowMs - hold.sinceMs >= GUESSED_HOLD_MS;
    if (nowMs - hold.renewedAtMs < (isWanted ? Math.min(hold.forMs, GUESSED_HOLD_MS) : hold.forMs)) return;
    this.#recordMissingCall();
    this.end();
  }

  #recordMissingCall(): void {
    if (this.#unreadWrite !== null) this.#unreadWrite.precedesSequenceRead = false;
  }
}
