// Decodes the WAL records that a rewind has to undo, and collects the blocks, relations and databases that they changed. It rejects records whose effects a block-level rewind cannot undo safely.

import { PostgresError } from '../errors.ts';
import type { WalRecord } from '../wal-files.ts';

/** Resource manager IDs (rmgrlist.h). IDs from 128 on belong to extensions, which may store their data anywhere. */
const MANAGER = { xlog: 0, transaction: 1, storage: 2, database: 4, tablespace: 5, firstCustom: 128 };
/** Record types, from pg_control.h, xact.h, storage_xlog.h and dbcommands_xlog.h. */
const XLOG = { shutdownCheckpoint: 0x00, onlineCheckpoint: 0x10, parameterChange: 0x60, fullPageWritesChange: 0x80 };
const TRANSACTION = { mask: 0x70, commit: 0x00, commitPrepared: 0x30, abortPrepared: 0x40 };
const STORAGE = { create: 0x10, truncate: 0x20 };
const DATABASE_FILE_COPY = 0x00;
/** XLR_SPECIAL_REL_UPDATE: the record changes files in a way that its block references do not show. */
const SPECIAL_UPDATE = 0x01;

/** The header IDs at the start of a record's body, and their flags (xlogrecord.h). */
const ID = { lastBlock: 32, topLevel: 252, origin: 253, longData: 254, shortData: 255 };
const BLOCK = { forkMask: 0x0f, hasImage: 0x10, sameRelation: 0x80 };
const IMAGE = { hasHole: 0x01, compressedIn14: 0x02, compressed: 0x1c };

/** 32 GB of blocks. A longer list would take too much memory. */
const MOST_BLOCKS = 4_000_000;

/** Identifies a relation's files, as `tablespace/database/file number`. */
export type Relation = string;

/** The changes that WAL records made to the main forks of relations. */
export interface Changes {
  readonly blocks: ReadonlyMap<Relation, ReadonlySet<number>>;
  /** For each relation that was created or truncated, the first block from which no old content is valid. */
  readonly newFrom: ReadonlyMap<Relation, number>;
  /** The OIDs of databases that were created, moved or dropped. */
  readonly databases: ReadonlySet<number>;
}

/** Returns the error for a rewind that would be unsafe. It is thrown before anything has been changed. */
export function impossible(why: string): PostgresError {
  return new PostgresError('rewind-impossible', why);
}

export function isCheckpoint({ manager, info }: WalRecord): boolean {
  return manager === MANAGER.xlog && [XLOG.shutdownCheckpoint, XLOG.onlineCheckpoint].includes(info & 0xf0);
}

/**
 * Throws `rewind-impossible` if a record that only one of the two servers has commits a transaction older than the checkpoint, whose nextXid is `checkpointXid`.
 *
 * Reads on a standby set hint bits for committed or aborted rows without writing WAL. Replay from the checkpoint clears them again, but not on rows that were written before it (findings/rewind-keeps-a-lost-commit.sh).
 */
export function refuseOldCommit({ manager, info, transaction }: WalRecord, checkpointXid: number): void {
  if (manager !== MANAGER.transaction || (info & TRANSACTION.mask) !== TRANSACTION.commit) return;
  // Transaction IDs wrap around; see TransactionIdPrecedes in transam.c.
  if (((transaction - checkpointXid) | 0) < 0)
    throw impossible(`transaction ${transaction} committed on one side only, and is older than the last checkpoint`);
}

/** Throws `rewind-impossible` for a record that cannot be replayed after a rewind. These records operate on the files as they are at replay time, which differs from when they were written (dbase_redo, tblspc_redo). */
export function refuseUnrepeatable({ manager, info }: WalRecord): void {
  if (manager === MANAGER.database && (info & 0xf0) === DATABASE_FILE_COPY) throw impossible('a database was copied or moved file by file');
  if (manager === MANAGER.tablespace) throw impossible('a tablespace was created or dropped');
}

/** Collects the changes made by the records that are to be undone. */
export class ChangeFinder implements Changes {
  readonly blocks: Map<Relation, Set<number>> = new Map();
  readonly newFrom: Map<Relation, number> = new Map();
  readonly databases: Set<number> = new Set();
  readonly #major: number;
  readonly #checkpointXid: number;
  #count = 0;

  /** `checkpointXid` is the nextXid of the last checkpoint before those records. */
  constructor(major: number, checkpointXid: number) {
    this.#major = major;
    this.#checkpointXid = checkpointXid;
  }

  /** Adds the changes of one record. Throws `rewind-impossible` if they cannot be undone. */
  note(record: WalRecord): void {
    const { blocks, data } = readBody(record, this.#major);
    for (const { relation, block } of blocks) this.#noteBlock(relation, block);
    const kind = record.info & 0xf0;
    switch (record.manager) {
      case MANAGER.xlog:
        if (kind === XLOG.parameterChange || kind === XLOG.fullPageWritesChange) throw impossible('settings of its WAL were changed');
        return;
      case MANAGER.transaction:
        if ([TRANSACTION.commitPrepared, TRANSACTION.abortPrepared].includes(kind & TRANSACTION.mask))
          throw impossible('a prepared transaction was ended');
        return refuseOldCommit(record, this.#checkpointXid);
      case MANAGER.storage:
        if (kind === STORAGE.create) return this.#noteNew(relationAt(data, 0), 0);
        if (kind === STORAGE.truncate) return this.#noteNew(relationAt(data, 4), data.readUInt32LE(0));
        throw unknown(record);
      case MANAGER.database:
        this.databases.add(data.readUInt32LE(0));
        return;
      case MANAGER.tablespace:
        return refuseUnrepeatable(record);
      default:
        if (record.manager >= MANAGER.firstCustom || record.info & SPECIAL_UPDATE) throw unknown(record);
    }
  }

  #noteBlock(relation: Relation, block: number): void {
    const known = this.blocks.get(relation) ?? new Set<number>();
    if (known.has(block)) return;
    this.blocks.set(relation, known.add(block));
    if (++this.#count > MOST_BLOCKS) throw impossible(`more than ${MOST_BLOCKS} blocks differ`);
  }

  #noteNew(relation: Relation, block: number): void {
    this.newFrom.set(relation, Math.min(block, this.newFrom.get(relation) ?? block));
  }
}

function unknown({ manager, info }: WalRecord): PostgresError {
  return impossible(`its WAL has a record of an unknown kind (resource manager ${manager}, info ${info})`);
}

interface Body {
  /** The referenced blocks of main forks. */
  readonly blocks: readonly { readonly relation: Relation; readonly block: number }[];
  /** The record's main data. Only valid if the record references no block. */
  readonly data: Buffer;
}

/** Decodes a record's block references and main data, like DecodeXLogRecord in xlogreader.c: headers continue until the lengths that they announce fill the record. Throws `rewind-impossible`. */
export function readBody(record: WalRecord, major: number): Body {
  const { body, bodyBytes } = record;
  const compressed = major === 14 ? IMAGE.compressedIn14 : IMAGE.compressed;
  const blocks: Body['blocks'][number][] = [];
  let relation = '';
  let at = 0;
  for (let announced = 0; at + announced < bodyBytes; ) {
    const id = body[at++]!;
    if (id === ID.shortData || id === ID.longData) return { blocks, data: body.subarray(at + (id === ID.shortData ? 1 : 4)) };
    if (id === ID.origin || id === ID.topLevel) {
      at += id === ID.origin ? 2 : 4;
      continue;
    }
    if (id > ID.lastBlock) throw unknown(record);
    const flags = body[at]!;
    announced += body.readUInt16LE(at + 1);
    at += 3;
    if (flags & BLOCK.hasImage) {
      const image = body[at + 4]!;
      announced += body.readUInt16LE(at);
      at += image & IMAGE.hasHole && image & compressed ? 7 : 5;
    }
    if (!(flags & BLOCK.sameRelation)) {
      relation = relationAt(body, at);
      at += 12;
    }
    if ((flags & BLOCK.forkMask) === 0) blocks.push({ relation, block: body.readUInt32LE(at) });
    at += 4;
  }
  return { blocks, data: body.subarray(0, 0) };
}

function relationAt(bytes: Buffer, at: number): Relation {
  return `${bytes.readUInt32LE(at)}/${bytes.readUInt32LE(at + 4)}/${bytes.readUInt32LE(at + 8)}`;
}
