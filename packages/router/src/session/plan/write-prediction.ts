// Learns which reads, savepoints and settings are usually followed by their transaction's first write. On a replica,
// such a request saves the primary about a tenth of the transaction, and costs the replica and the router several times
// that.

import { type StatementCacheEntry } from '@understudy/sql';
import { type ClientRequest, withoutLargeMessages } from '../../requests/client-request.ts';
import { type RequestDescription } from '../../requests/description/request-description.ts';
import { type SessionState } from '../../state/session-state.ts';

/** A write adds one to a read's score, and anything else subtracts this. The score rises above 75 % of writes. */
const MISS_PENALTY = 3;
const MIN_SCORE = 24;
const MAX_SCORE = 32;
/** A slower read is worth a replica. */
const MAX_READ_MS = 5;
/** A later write does not count, because the transaction would hold a connection to the primary meanwhile. */
const MAX_WRITE_DELAY_MS = 250;

/** The duration of a savepoint or a setting shows only how busy its server is. */
const belongsOnReplica = ({ runStats, parsed }: StatementCacheEntry): boolean =>
  (runStats.meanDurationMs > MAX_READ_MS && !parsed.isTransactionSetup) || parsed.hints.route === 'replica';

/** Returns true if a transaction that may write should open on the primary with this statement. */
export const usuallyPrecedesWrite = (statement: StatementCacheEntry): boolean =>
  statement.runStats.precedesWriteScore >= MIN_SCORE && !belongsOnReplica(statement);

/** Scores the requests of one session, wherever they run, by the next statement that is not setup. */
export class WritePredictor {
  #read: ClientRequest | null = null;
  /** The first savepoint or setting since the last other statement. */
  #setup: ClientRequest | null = null;

  /** Call this before each attempt to send or answer a request. */
  observe(request: ClientRequest, { isPlainRead, isSetup, mayWrite }: RequestDescription, state: SessionState): void {
    if (this.#read === request || request.statements.length === 0) return;
    const isLeading = state.isTransactionWritable && !state.transactionHasWritten;
    if (isSetup) {
      if (isLeading) this.#setup ??= request;
      return;
    }
    const writeAtMs = mayWrite && isLeading ? request.arrivedAtMs : Number.POSITIVE_INFINITY;
    if (this.#read !== null) score(this.#read, writeAtMs);
    if (this.#setup !== null) score(this.#setup, writeAtMs);
    // Unrelated transactions begin with the same setup, and their writes must not keep a report from the replicas.
    if (this.#setup !== null && isPlainRead && belongsOnReplica(request.texts[0]!))
      this.#setup.texts[0]!.runStats.precedesWriteScore = 0;
    this.#read = isPlainRead && isLeading ? request : null;
    this.#setup = null;
  }

  /** Call this only when all requests have ended. */
  forgetMessages(): void {
    this.#read &&= withoutLargeMessages(this.#read);
    this.#setup &&= withoutLargeMessages(this.#setup);
  }
}

function score({ texts, arrivedAtMs }: ClientRequest, writeAtMs: number): void {
  const { runStats } = texts[0]!;
  const change = writeAtMs - arrivedAtMs < MAX_WRITE_DELAY_MS ? 1 : -MISS_PENALTY;
  runStats.precedesWriteScore = Math.max(0, Math.min(MAX_SCORE, runStats.precedesWriteScore + change));
}
