// Finds the WAL record before which a recovery to a point in time must stop.
//
// PostgreSQL's recovery_target_time stops before the first commit or abort after the target, and so replays everything
// that precedes that record. But some statements take effect before they commit: DROP DATABASE removes the files,
// DROP TABLESPACE removes the directory, and setval changes the sequence. Their records carry no time. The only
// records that are known to precede the target are those up to the last transaction that ended by then, so the recovery
// stops right after that transaction. See https://github.com/pgbackrest/pgbackrest/issues/2531.

import type { Lsn } from '../cluster/index.ts';
import { decodeTransactionRecord, RMGR, type TransactionRecord, type WalRecord } from '../wal/index.ts';
import type { RecoveryTarget } from './recovery-target.ts';

/** The type of the record that copies a database's directory (dbcommands_xlog.h). */
const XLOG_DBASE_CREATE_FILE_COPY = 0x00;

/** Takes the records after a base backup in order, until `firstLaterTransaction` is set or the WAL ends. */
export class StopRecordFinder {
  readonly #target: Extract<RecoveryTarget, { kind: 'time' }>;
  #stopLsn: Lsn | null = null;
  #firstLaterTransaction: TransactionRecord | null = null;

  constructor(target: Extract<RecoveryTarget, { kind: 'time' }>) {
    this.#target = target;
  }

  /** The first record that must not be replayed, or null if all records so far must be. */
  get stopLsn(): Lsn | null {
    return this.#stopLsn;
  }

  /** The first transaction that was prepared or ended after the target, or null if there was none so far. */
  get firstLaterTransaction(): TransactionRecord | null {
    return this.#firstLaterTransaction;
  }

  add(record: WalRecord): void {
    const transaction = decodeTransactionRecord(record);
    const { atMs, microseconds } = this.#target;
    const isLater = transaction !== null && (transaction.atMs - atMs || transaction.microseconds - microseconds) > 0;
    if (isLater) this.#firstLaterTransaction = transaction;
    const isIncluded = transaction === null ? isCleanupOfMovedDatabase(record) : !isLater;
    this.#stopLsn = isIncluded ? null : (this.#stopLsn ?? record.lsn);
  }
}

/**
 * ALTER DATABASE SET TABLESPACE removes the old directory after its commit, outside any transaction (movedb in
 * dbcommands.c). The removal belongs to that commit. Without it, the database could never be moved back.
 */
function isCleanupOfMovedDatabase({ resourceManager, info, xid }: WalRecord): boolean {
  return resourceManager === RMGR.database && xid === 0 && (info & 0xf0) !== XLOG_DBASE_CREATE_FILE_COPY;
}
