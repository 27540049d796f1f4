// Decodes the WAL records that a rewind has to undo, and collects the blocks, relations and databases that they
// changed. It rejects records whose effects a block-level rewind cannot undo safely.

import { PostgresError } from '@understudy/core/cluster';
import {
  decodeRecordBody,
  isDatabaseFileCopy,
  type RecordBody,
  type RelationKey,
  RMGR,
  readRelationKey,
  transactionRecordKind,
  type WalRecord,
} from '@understudy/core/wal';

/** Record types, from pg_control.h, storage_xlog.h and dbcommands_xlog.h. */
const XLOG = { shutdownCheckpoint: 0x00, onlineCheckpoint: 0x10, parameterChange: 0x60, fullPageWritesChange: 0x80 };
const STORAGE = { create: 0x10, truncate: 0x20 };
/** This flag means that the record changes files in a way that its block references do not show. */
const XLR_SPECIAL_REL_UPDATE = 0x01;

/** The maximum number of changed blocks (32 GB of data). Tracking more would take too much memory. */
const MAX_BLOCKS = 4_000_000;

/** The changes that WAL records made to the main forks of relations. */
export interface RelationChanges {
  readonly blocks: ReadonlyMap<RelationKey, ReadonlySet<number>>;
  /**
   * For each relation that was created or truncated, the number of the first block whose old content is invalid. All
   * later blocks are invalid too.
   */
  readonly firstInvalidBlock: ReadonlyMap<RelationKey, number>;
  /** The OIDs of databases that were created, moved or dropped. */
  readonly databases: ReadonlySet<number>;
}

/** Returns the error for a rewind that would be unsafe. It is thrown before anything has been changed. */
export function rewindImpossibleError(reason: string): PostgresError {
  return new PostgresError('rewind-impossible', reason);
}

export function isCheckpointRecord({ resourceManager, info }: WalRecord): boolean {
  return resourceManager === RMGR.xlog && [XLOG.shutdownCheckpoint, XLOG.onlineCheckpoint].includes(info & 0xf0);
}

/**
 * Throws `rewind-impossible` if the record commits a transaction that began before the last common checkpoint.
 * `checkpointXid` is the nextXid of that checkpoint. Call this for each record that either server wrote after the two
 * servers diverged.
 *
 * The two servers may disagree on whether such a transaction committed, so the transaction's rows may carry hint bits
 * with the wrong outcome. A standby sets hint bits without writing WAL, so the rewind cannot tell which pages are
 * affected. Replay rewrites the rows written after the checkpoint, but not the older rows. For a reproduction, see
 * findings/rewind-keeps-a-lost-commit.sh.
 */
export function assertNotCommitOfPreCheckpointXid(record: WalRecord, checkpointXid: number): void {
  if (transactionRecordKind(record) !== 'commit') return;
  const { xid } = record;
  // Transaction IDs wrap around; see TransactionIdPrecedes in transam.c.
  if (((xid - checkpointXid) | 0) < 0)
    throw rewindImpossibleError(`transaction ${xid} committed on one side only, and is older than the last checkpoint`);
}

/**
 * Throws `rewind-impossible` if the record copies a database's directory (the FILE_COPY strategy), or creates or drops
 * a tablespace. Replaying such a record acts on a whole directory (dbase_redo, tblspc_redo). After a rewind, that
 * directory no longer has the content it had when the record was written.
 */
export function assertReplayableAfterRewind(record: WalRecord): void {
  if (isDatabaseFileCopy(record)) throw rewindImpossibleError('a database was copied or moved file by file');
  if (record.resourceManager === RMGR.tablespace) throw rewindImpossibleError('a tablespace was created or dropped');
}

/** Collects the changes made by the records that are to be undone. */
export class RelationChangeCollector implements RelationChanges {
  readonly blocks: Map<RelationKey, Set<number>> = new Map();
  readonly firstInvalidBlock: Map<RelationKey, number> = new Map();
  readonly databases: Set<number> = new Set();
  readonly #major: number;
  readonly #checkpointXid: number;
  #blockCount = 0;

  /** `checkpointXid` is the nextXid of the last checkpoint before the records that are to be undone. */
  constructor(major: number, checkpointXid: number) {
    this.#major = major;
    this.#checkpointXid = checkpointXid;
  }

  /** Adds the changes of one record. Throws `rewind-impossible` if they cannot be undone. */
  add(record: WalRecord): void {
    const { blocks, data } = decodeKnownRecord(record, this.#major);
    for (const { relation, block } of blocks) this.#addBlock(relation, block);
    const recordType = record.info & 0xf0;
    switch (record.resourceManager) {
      case RMGR.xlog:
        if (recordType === XLOG.parameterChange || recordType === XLOG.fullPageWritesChange)
          throw rewindImpossibleError('settings of its WAL were changed');
        return;
      case RMGR.transaction:
        if (transactionRecordKind(record)?.endsWith('-prepared'))
          throw rewindImpossibleError('a prepared transaction was ended');
        return assertNotCommitOfPreCheckpointXid(record, this.#checkpointXid);
      case RMGR.storage:
        if (recordType === STORAGE.create) return this.#invalidateBlocksFrom(readRelationKey(data, 0), 0);
        if (recordType === STORAGE.truncate)
          return this.#invalidateBlocksFrom(readRelationKey(data, 4), data.getUint32(0, true));
        throw unknownRecordError(record);
      case RMGR.database:
        this.databases.add(data.getUint32(0, true));
        return;
      case RMGR.tablespace:
        return assertReplayableAfterRewind(record);
      default:
        if (record.resourceManager >= RMGR.firstCustom || record.info & XLR_SPECIAL_REL_UPDATE)
          throw unknownRecordError(record);
    }
  }

  #addBlock(relation: RelationKey, block: number): void {
    const relationBlocks = this.blocks.get(relation) ?? new Set<number>();
    if (relationBlocks.has(block)) return;
    this.blocks.set(relation, relationBlocks.add(block));
    if (++this.#blockCount > MAX_BLOCKS) throw rewindImpossibleError(`more than ${MAX_BLOCKS} blocks differ`);
  }

  #invalidateBlocksFrom(relation: RelationKey, block: number): void {
    this.firstInvalidBlock.set(relation, Math.min(block, this.firstInvalidBlock.get(relation) ?? block));
  }
}

function unknownRecordError({ resourceManager, info }: WalRecord): PostgresError {
  return rewindImpossibleError(
    `its WAL has a record of an unknown kind (resource manager ${resourceManager}, info ${info})`,
  );
}

/** Decodes a record's block references and main data. Throws `rewind-impossible` if its layout is unknown. */
export function decodeKnownRecord(record: WalRecord, major: number): RecordBody {
  const body = decodeRecordBody(record, major);
  if (body === null) throw unknownRecordError(record);
  return body;
}
