// Decodes the WAL records that prepare, commit or abort a transaction (xact.h).

import type { Lsn } from '../cluster/index.ts';
import { RMGR, type WalRecord } from './reader.ts';
import { decodeRecordBody } from './record-body.ts';

export interface TransactionRecord {
  readonly kind: 'commit' | 'prepare' | 'abort' | 'commit-prepared' | 'abort-prepared';
  readonly lsn: Lsn;
  /** Null for COMMIT PREPARED and ROLLBACK PREPARED, whose record headers name no transaction. */
  readonly xid: number | null;
  /** The time by the primary's clock: `atMs` in Unix milliseconds, plus 0 to 999 `microseconds`. */
  readonly atMs: number;
  readonly microseconds: number;
}

/** What a commit record says about the changes of its transaction. */
export interface CommitDetails {
  /** The transaction's ID, also if it was prepared, and then those of its committed subtransactions. */
  readonly xids: readonly number[];
  /** True if the transaction dropped, truncated or rewrote a table or index. */
  readonly removesFiles: boolean;
  /**
   * The messages of sinval.h, in their order. For a `cache` of 0 or more, `value` is the hash of a catalog row's key.
   * For -2, it is a relation's OID.
   */
  readonly invalidations: readonly { readonly cache: number; readonly database: number; readonly value: number }[];
}

/** The kinds in the order of their XLOG_XACT_* numbers. */
const KINDS = ['commit', 'prepare', 'abort', 'commit-prepared', 'abort-prepared'] as const;
const [XLOG_XACT_OPMASK, XLOG_XACT_HAS_INFO] = [0x70, 0x80];
/** The xinfo flags, which tell which optional sections a commit record has. */
const [HAS_DATABASE, HAS_SUBTRANSACTIONS, HAS_FILES, HAS_INVALIDATIONS, HAS_TWO_PHASE, HAS_STATISTICS] = [
  1, 2, 4, 8, 16, 256,
];
/** The offset of prepared_at in xl_xact_prepare. The other kinds start with their time. */
const PREPARED_AT_OFFSET = 16;
/** PostgreSQL's epoch, 2000-01-01, as Unix time. */
const POSTGRES_EPOCH_MS = 946_684_800_000;

/** Returns null if the record does not prepare or end a transaction. */
export function transactionRecordKind({ resourceManager, info }: WalRecord): TransactionRecord['kind'] | null {
  return resourceManager === RMGR.transaction ? (KINDS[(info & XLOG_XACT_OPMASK) >> 4] ?? null) : null;
}

/** Returns null if the record does not prepare or end a transaction. Throws RangeError if the record is malformed. */
export function decodeTransactionRecord(record: WalRecord): TransactionRecord | null {
  const kind = transactionRecordKind(record);
  if (kind === null) return null;
  const data = decodeRecordBody(record)?.data;
  if (!data) throw new RangeError('a transaction record has an unknown header');
  const time = data.getBigInt64(kind === 'prepare' ? PREPARED_AT_OFFSET : 0, true);
  return {
    kind,
    lsn: record.lsn,
    xid: record.xid === 0 ? null : record.xid,
    atMs: Number(time / 1000n) + POSTGRES_EPOCH_MS,
    microseconds: Number(time % 1000n),
  };
}

/** Decodes a commit or an abort, as ParseCommitRecord in xactdesc.c does. `major` is PostgreSQL's version. */
export function decodeCommitDetails(record: WalRecord, major: number): CommitDetails {
  if ((record.info & XLOG_XACT_HAS_INFO) === 0) return { xids: [record.xid], removesFiles: false, invalidations: [] };
  const { data } = decodeRecordBody(record)!;
  const readWord = (at: number): number => data.getUint32(at, true);
  const xinfo = readWord(8);
  let offset = xinfo & HAS_DATABASE ? 20 : 12;
  /** Returns the offsets of the next section's items. */
  const readSection = (flag: number, itemBytes: number): readonly number[] => {
    if ((xinfo & flag) === 0) return [];
    const [length, start] = [readWord(offset), offset + 4];
    offset = start + length * itemBytes;
    return Array.from({ length }, (_, i) => start + i * itemBytes);
  };
  const subtransactions = readSection(HAS_SUBTRANSACTIONS, 4).map(readWord);
  const removesFiles = readSection(HAS_FILES, 12).length > 0;
  readSection(HAS_STATISTICS, major >= 18 ? 16 : 12);
  const invalidations = readSection(HAS_INVALIDATIONS, 16).map(at => ({
    cache: data.getInt8(at),
    database: readWord(at + 4),
    value: readWord(at + 8),
  }));
  return {
    xids: [xinfo & HAS_TWO_PHASE ? readWord(offset) : record.xid, ...subtransactions],
    removesFiles,
    invalidations,
  };
}
