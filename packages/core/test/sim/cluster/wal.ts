// The simulated write-ahead log: an array of records.

import type { TimelineHistory, WalPosition } from '../../../src/cluster/index.ts';

/**
 * One WAL record. Object identity is the ground truth, which `decide` cannot see: two logs agree as far as they contain
 * the same objects.
 */
export interface SimWalRecord {
  readonly index: number;
  readonly timeline: number;
  /** The LSN at which the record ends. */
  readonly endLsn: bigint;
  readonly kind: 'write' | 'promotion' | 'shutdown' | 'start';
  /** For a write, its transaction ID. For any other record, the ID that the next write will get. */
  readonly xid: number;
}

export const FIRST_LSN = 0x1000000n;
const FIRST_XID = 700;
/** A clean shutdown switches to a new WAL segment. */
const SEGMENT_BYTES = 0x1000000n;

export function walEndLsn(wal: readonly SimWalRecord[]): bigint {
  return wal.at(-1)?.endLsn ?? FIRST_LSN;
}

/** Returns the next transaction ID of a server with this WAL. The IDs of lost records are reused. */
export function nextXid(wal: readonly SimWalRecord[]): number {
  const last = wal.at(-1);
  return last === undefined ? FIRST_XID : last.xid + (last.kind === 'write' ? 1 : 0);
}

export function appendRecord(
  wal: SimWalRecord[],
  timeline: number,
  kind: SimWalRecord['kind'],
  bytes = 100n,
): SimWalRecord {
  const from = walEndLsn(wal);
  const endLsn = kind === 'shutdown' ? (from / SEGMENT_BYTES + 1n) * SEGMENT_BYTES + 120n : from + bytes;
  const record = { index: wal.length, timeline, endLsn, kind, xid: nextXid(wal) };
  wal.push(record);
  return record;
}

export function containsRecord(wal: readonly SimWalRecord[], record: SimWalRecord): boolean {
  return wal[record.index] === record;
}

export function isPrefix(short: readonly SimWalRecord[], long: readonly SimWalRecord[]): boolean {
  const last = short.at(-1);
  return last === undefined || containsRecord(long, last);
}

export function toWalPosition(wal: readonly SimWalRecord[], history: TimelineHistory, timeline: number): WalPosition {
  return { timeline, lsn: walEndLsn(wal), history };
}
