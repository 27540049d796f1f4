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
  /** The relation files that a commit removed, because the transaction dropped, truncated or rewrote tables. */
  readonly removedFiles: readonly { readonly database: number; readonly relfilenode: number }[];
}

/** The kinds in the order of their XLOG_XACT_* numbers. */
const KINDS = ['commit', 'prepare', 'abort', 'commit-prepared', 'abort-prepared'] as const;
const [XLOG_XACT_OPMASK, XLOG_XACT_HAS_INFO] = [0x70, 0x80];
/** The xinfo flags, which tell which optional sections a commit record has. */
const [HAS_DATABASE, HAS_SUBTRANSACTIONS, HAS_FILES] = [1, 2, 4];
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
  const isCommit = kind === 'commit' || kind === 'commit-prepared';
  return {
    kind,
    lsn: record.lsn,
    xid: record.xid === 0 ? null : record.xid,
    atMs: Number(time / 1000n) + POSTGRES_EPOCH_MS,
    microseconds: Number(time % 1000n),
    removedFiles: isCommit && record.info & XLOG_XACT_HAS_INFO ? readRemovedFiles(data) : [],
  };
}

/** Follows ParseCommitRecord in xactdesc.c. */
function readRemovedFiles(data: DataView): TransactionRecord['removedFiles'] {
  const xinfo = data.getUint32(8, true);
  if ((xinfo & HAS_FILES) === 0) return [];
  let offset = 12;
  if (xinfo & HAS_DATABASE) offset += 8;
  if (xinfo & HAS_SUBTRANSACTIONS) offset += 4 + 4 * data.getUint32(offset, true);
  return Array.from({ length: data.getUint32(offset, true) }, (_, i) => ({
    database: data.getUint32(offset + 4 + i * 12 + 4, true),
    relfilenode: data.getUint32(offset + 4 + i * 12 + 8, true),
  }));
}
