// Finds the WAL record before which a recovery to a point in time must stop.
//
// PostgreSQL's recovery_target_time stops before the first commit or abort after the target, and so replays everything
// that precedes that record. But some statements take effect before they commit: DROP DATABASE removes the files,
// DROP TABLESPACE removes the directory, and setval changes the sequence. Their records carry no time. The only
// records that are known to precede the target are those up to the last transaction that ended by then, so the recovery
// stops right after that transaction. See https://github.com/pgbackrest/pgbackrest/issues/2531.
//
// If the clock was wrong for a while, the times in the WAL pass the target more than once: when the clock jumped over
// it, and when the target really came. The real passage is the one whose preceding time is closest to the target.

import type { Lsn } from '../cluster/index.ts';
import { decodeTransactionRecord, RMGR, type TransactionRecord, type WalRecord } from '../wal/index.ts';
import { wasClockSetBack } from './clock.ts';
import type { RecoveryTarget } from './recovery-target.ts';

/** The type of the record that copies a database's directory (dbcommands_xlog.h). */
const XLOG_DBASE_CREATE_FILE_COPY = 0x00;

/** A point at which the times in the WAL pass the target. */
export interface TargetPassage {
  /** The first record that must not be replayed, or null if there is none. */
  readonly stopLsn: Lsn | null;
  /** The first transaction that was prepared or ended after the target, or null if the WAL ends before one. */
  readonly firstLaterTransaction: TransactionRecord | null;
  /** The last time before the passage, and the first one after it. */
  readonly fromMs: number;
  readonly toMs: number;
  /** Why the WAL of the passage cannot be read, if it cannot. */
  readonly failure?: Error;
}

/** Evidence that the clock was set back: two times, the second of which was read later. */
export interface ClockStep {
  readonly fromMs: number;
  readonly toMs: number;
}

/** Takes the ends of base backups and the records between them, in WAL order. */
export class StopRecordFinder {
  readonly #target: Extract<RecoveryTarget, { kind: 'time' }>;
  readonly #passages: TargetPassage[] = [];
  #stopLsn: Lsn | null = null;
  #isPastTarget = true;
  #lastMs = Number.NEGATIVE_INFINITY;
  /** The largest step back from a time after the target. */
  #clockStep: ClockStep | null = null;

  constructor(target: Extract<RecoveryTarget, { kind: 'time' }>) {
    this.#target = target;
  }

  /** Whether the latest time lies after the target. */
  get isPastTarget(): boolean {
    return this.#isPastTarget;
  }

  /** A backup's time is read some time after its end, so only a time before the target says anything about the WAL. */
  addBackupEnd(endedAtMs: number): void {
    if (endedAtMs > this.#target.atMs) return;
    if (this.#observe(endedAtMs) || this.#passages.length === 0) this.#isPastTarget = false;
    this.#stopLsn = null;
  }

  add(record: WalRecord): void {
    const transaction = decodeTransactionRecord(record);
    this.#stopLsn ??= record.lsn;
    if (transaction === null) {
      if (isCleanupOfMovedDatabase(record)) this.#stopLsn = null;
      return;
    }
    const { atMs, microseconds } = this.#target;
    const isLater = (transaction.atMs - atMs || transaction.microseconds - microseconds) > 0;
    if (isLater) this.#pass({ toMs: transaction.atMs, firstLaterTransaction: transaction });
    const isSetBack = this.#observe(transaction.atMs);
    if (!isLater && (isSetBack || this.#passages.length === 0)) this.#isPastTarget = false;
    this.#stopLsn = null;
  }

  /** Notes that the WAL ends. `nextMs` is the next known time, and `failure` the reason if more WAL should follow. */
  addWalEnd(nextMs: number, failure?: Error): void {
    if (nextMs < this.#target.atMs) return;
    this.#pass({ toMs: nextMs, firstLaterTransaction: null, ...(failure && { failure }) });
    this.#observe(nextMs);
  }

  /**
   * Returns the passages at which the clock showed the target time, in WAL order, and the evidence of a wrong clock.
   * A further passage is left out if it spans as much time as the clock was set back, because it is the matching jump.
   */
  conclude(): { readonly passages: readonly TargetPassage[]; readonly clockStep: ClockStep | null } {
    const closest = this.#passages.toSorted((a, b) => a.fromMs - b.fromMs).at(-1);
    const clockStep = this.#clockStep;
    const stepMs = clockStep === null ? 0 : clockStep.fromMs - clockStep.toMs;
    const passages = this.#passages.filter(
      each => each === closest || wasClockSetBack(each.fromMs + stepMs, each.toMs),
    );
    return { passages, clockStep };
  }

  #pass(end: Omit<TargetPassage, 'stopLsn' | 'fromMs'>): void {
    if (!this.#isPastTarget) this.#passages.push({ stopLsn: this.#stopLsn, fromMs: this.#lastMs, ...end });
    this.#isPastTarget = true;
  }

  /** Returns true if the clock was set back from a time after the target. */
  #observe(toMs: number): boolean {
    const fromMs = this.#lastMs;
    this.#lastMs = this.#isPastTarget ? toMs : Math.max(fromMs, toMs);
    if (!this.#isPastTarget || !wasClockSetBack(fromMs, toMs)) return false;
    const largest = this.#clockStep;
    if (largest === null || fromMs - toMs > largest.fromMs - largest.toMs) this.#clockStep = { fromMs, toMs };
    return true;
  }
}

/**
 * ALTER DATABASE SET TABLESPACE removes the old directory after its commit, outside any transaction (movedb in
 * dbcommands.c). The removal belongs to that commit. Without it, the database could never be moved back.
 */
function isCleanupOfMovedDatabase({ resourceManager, info, xid }: WalRecord): boolean {
  return resourceManager === RMGR.database && xid === 0 && (info & 0xf0) !== XLOG_DBASE_CREATE_FILE_COPY;
}
