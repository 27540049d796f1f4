// Finds the transactions in the WAL that may have dropped or truncated a named object. The WAL has no names of tables
// or schemas, but their hashes. The results are therefore suspects, which `core/archive/removals.ts` narrows down.

import { type Lsn, MAX_NAME_BYTES } from '../cluster/index.ts';
import { hashName, unhashOid, unhashSchema } from './catalog-hashes.ts';
import { isDatabaseRemoval } from './database-copies.ts';
import { concatBytes, HEAP, RMGR, toDataView, type WalRecord } from './reader.ts';
import { decodeRecordBody } from './record-body.ts';
import {
  type CommitDetails,
  decodeCommitDetails,
  decodeTransactionRecord,
  transactionRecordKind,
} from './transaction-records.ts';

export type RemovalKind = 'table' | 'schema' | 'database' | 'truncate';

export interface SuspectedRemoval {
  /** The object is whole in the data before this record. */
  readonly lsn: Lsn;
  /** The commit's time by the primary's clock, in Unix milliseconds. */
  readonly atMs: number;
  readonly xid: number;
  readonly isPrepared: boolean;
  readonly databaseOid: number;
  readonly oid: number;
  /** For a table, the schema that it was in if it had the name. Null if the WAL does not say. */
  readonly schemaOid: number | null;
  readonly removesFiles: boolean;
}

type Suspect = Pick<SuspectedRemoval, 'databaseOid' | 'oid' | 'schemaOid'>;

/** A catalog row that a transaction has changed. `hash` is that of its key by name. */
interface ChangedRow extends Pick<Suspect, 'databaseOid' | 'oid'> {
  readonly hash: number;
}

const RELATION_CACHE = -2;
const XLOG_SMGR_CREATE = 0x10;
const GLOBAL_TABLESPACE = 1664;
const NAME_COLUMN_BYTES = 64;
/** datconnlimit is within this many bytes after datname. DROP DATABASE begins by setting it to -2 in place. */
const [LIMIT_WITHIN_BYTES, INVALID_DATABASE] = [20, -2];

export class RemovalScanner {
  /** Oldest first. */
  readonly suspects: SuspectedRemoval[] = [];
  readonly #kind: RemovalKind;
  readonly #name: Uint8Array;
  readonly #major: number;
  readonly #hash: number;
  readonly #arrayTypeHash: number;
  /** By open transaction: the tables that it has truncated, or else the files that it has created. */
  readonly #touched = new Map<number, Suspect[]>();
  /** The drops of databases that wait for the time of the next commit. */
  #begunDrops: (Suspect & { readonly lsn: Lsn })[] = [];
  /** The last change of pg_database, if wal_compression hides what it was. */
  #unreadableChange: Lsn | null = null;

  /** `name` is in the database's encoding, and `major` is PostgreSQL's version. */
  constructor(kind: RemovalKind, name: Uint8Array, major: number) {
    this.#kind = kind;
    this.#name = name;
    this.#major = major;
    this.#hash = hashName(name);
    let length = Math.min(name.length, MAX_NAME_BYTES - 1);
    while (((name[length] ?? 0) & 0xc0) === 0x80) length -= 1;
    this.#arrayTypeHash = hashName(Uint8Array.of('_'.charCodeAt(0), ...name.subarray(0, length)));
  }

  add(record: WalRecord): void {
    const { resourceManager, info, xid } = record;
    const heapType = resourceManager === RMGR.heap ? info & HEAP.mask : null;
    const readWord = (at: number): number => decodeRecordBody(record)!.data.getUint32(at, true);
    if (resourceManager === RMGR.transaction) this.#addTransactionEnd(record);
    else if (this.#kind === 'table' && resourceManager === RMGR.storage && (info & 0xf0) === XLOG_SMGR_CREATE)
      this.#touched.getOrInsert(xid, []).push({ databaseOid: readWord(4), oid: readWord(8), schemaOid: null });
    else if (this.#kind === 'truncate' && heapType === HEAP.truncate) {
      const { data } = decodeRecordBody(record)!;
      for (let at = 12; at < data.byteLength; at += 4)
        this.#touched
          .getOrInsert(xid, [])
          .push({ databaseOid: data.getUint32(0, true), oid: data.getUint32(at, true), schemaOid: null });
    } else if (this.#kind === 'database' && heapType === HEAP.inPlace) this.#addInPlaceUpdate(record);
    else if (this.#unreadableChange !== null && isDatabaseRemoval(record, this.#major))
      this.#begunDrops.push({
        lsn: this.#unreadableChange,
        databaseOid: readWord(0),
        oid: readWord(0),
        schemaOid: null,
      });
  }

  /** The record has either the row of pg_database or its whole page. A row begins with the OID and the name. */
  #addInPlaceUpdate(record: WalRecord): void {
    const body = decodeRecordBody(record, this.#major);
    if (!body?.blocks[0]?.relation.startsWith(`${GLOBAL_TABLESPACE}/`)) return;
    this.#unreadableChange = body.hasCompressedImage ? record.lsn : null;
    const bytes = concatBytes(record.fragments);
    const view = toDataView(bytes);
    for (let at = 4; at + NAME_COLUMN_BYTES + LIMIT_WITHIN_BYTES <= bytes.length; at += 1) {
      if (bytes[at + this.#name.length] !== 0 || !this.#name.every((byte, i) => bytes[at + i] === byte)) continue;
      const words = Array.from({ length: LIMIT_WITHIN_BYTES / 4 }, (_, i) =>
        view.getInt32(at + NAME_COLUMN_BYTES + 4 * i, true),
      );
      const oid = view.getUint32(at - 4, true);
      if (words.includes(INVALID_DATABASE))
        this.#begunDrops.push({ lsn: record.lsn, databaseOid: oid, oid, schemaOid: null });
    }
  }

  #addTransactionEnd(record: WalRecord): void {
    const kind = transactionRecordKind(record);
    if (kind === 'abort') this.#touched.delete(record.xid);
    if (kind !== 'commit' && kind !== 'commit-prepared') return;
    const commit = decodeCommitDetails(record, this.#major);
    const touched = commit.xids.flatMap(xid => this.#touched.get(xid) ?? []);
    for (const xid of commit.xids) this.#touched.delete(xid);
    const found = this.#kind === 'database' ? this.#begunDrops.splice(0) : this.#findInCommit(commit, touched);
    if (found.length === 0) return;
    const { lsn, atMs } = decodeTransactionRecord(record)!;
    const isPrepared = kind === 'commit-prepared' && this.#kind !== 'database';
    for (const each of found)
      this.suspects.push({ lsn, atMs, xid: commit.xids[0]!, isPrepared, removesFiles: commit.removesFiles, ...each });
  }

  #findInCommit({ invalidations, removesFiles }: CommitDetails, touched: readonly Suspect[]): readonly Suspect[] {
    if (this.#kind === 'schema')
      return listChangedRows(invalidations)
        .filter(({ hash, databaseOid }) => hash === this.#hash && databaseOid !== 0)
        .map(({ databaseOid, oid }) => ({ databaseOid, oid, schemaOid: null }));
    if (this.#kind === 'table' ? !removesFiles : touched.length === 0) return [];
    const relations = new Set(invalidations.filter(({ cache }) => cache === RELATION_CACHE).map(({ value }) => value));
    const rows = listChangedRows(invalidations);
    const tables = rows
      .filter(({ oid }) => relations.has(oid))
      .map(({ databaseOid, oid, hash }) => ({ databaseOid, oid, schemaOid: unhashSchema(hash, this.#hash) }));
    const byOid = new Map(tables.map(table => [table.oid, table]));
    if (this.#kind === 'truncate') return touched.map(table => byOid.get(table.oid) ?? table);
    // Any name fits some schema. But a table's array type goes with it, and only the right name gives both the same
    // one.
    const arraySchemas = new Set(rows.map(({ hash }) => unhashSchema(hash, this.#arrayTypeHash)));
    const created = new Set(touched.map(({ oid }) => oid));
    return tables.filter(({ oid, schemaOid }) => arraySchemas.has(schemaOid) && !created.has(oid));
  }
}

/**
 * pg_class, pg_type and pg_namespace each have a cache by name, and one by OID with the next number. The numbers differ
 * between versions. A row's message for the latter comes first, and a rename then has one message for each name.
 */
function listChangedRows(messages: CommitDetails['invalidations']): readonly ChangedRow[] {
  return messages.flatMap(({ cache, database, value }, i) => {
    const byOid = messages[messages[i - 1]?.cache === cache ? i - 2 : i - 1];
    return cache >= 0 && byOid?.cache === cache + 1
      ? { databaseOid: database, oid: unhashOid(byOid.value), hash: value }
      : [];
  });
}
