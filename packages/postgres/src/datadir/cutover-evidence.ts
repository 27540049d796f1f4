// Evidence that a physical copy has everything from the server that it follows (the "source").
//
// Positions are no such evidence. After a failover of the source, a copy whose WAL has diverged can stay in
// pg_stat_replication with a position past the source's (findings/diverged-standby-stays-connected.sh). The source
// therefore commits an empty transaction, the "marker", and the copy's own WAL files must then contain that commit.

import { endOfLastRecord, type Lsn, parseLsn } from '@understudy/core/cluster';
import { decodeTransactionRecord } from '@understudy/core/wal';
import type { Connection } from '../client/connection.ts';
import { readControlFile } from '../formats/control-file.ts';
import { openWalDirectory } from '../formats/wal-reader.ts';

/** The marker's commit record lies between the two positions. `atMs` (Unix, by the source's clock) precedes it. */
export interface Marker {
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
  readonly xid: number;
  readonly atMs: number;
}

/**
 * Commits a marker on a primary. That needs no right, changes no data and waits for no synchronous standby, and the
 * WAL writer then flushes all earlier WAL (RecordTransactionCommit in xact.c). Throws connection errors.
 */
export async function writeMarker(connection: Connection): Promise<Marker> {
  const position = 'SELECT pg_catalog.pg_current_wal_insert_lsn() AS lsn';
  const { lsn, xid, at } = await connection.queryRow<'lsn' | 'xid' | 'at'>(
    `${position}, pg_catalog.pg_current_xact_id()::xid AS xid, floor(extract(epoch FROM now()) * 1000) AS at`,
  );
  const after = await connection.queryRow<'lsn'>(position);
  return { fromLsn: parseLsn(lsn), toLsn: endOfLastRecord(parseLsn(after.lsn)), xid: Number(xid), atMs: Number(at) };
}

/** Returns the end of the marker's commit record in the copy's WAL, or null if the record is not there. */
export async function findMarker(dataDirectory: string, marker: Marker): Promise<Lsn | null> {
  const wal = await openWalDirectory(dataDirectory, (await readControlFile(dataDirectory)).systemId);
  for await (const record of wal.readRecords(marker.fromLsn)) {
    if (record.lsn >= marker.toLsn) break;
    // Another history can have given the same ID to an earlier transaction.
    if (record.xid === marker.xid && (decodeTransactionRecord(record)?.atMs ?? 0) >= marker.atMs) return record.nextLsn;
  }
  return null;
}

/**
 * Returns the time of the last commit or checkpoint in a stopped copy's WAL, in Unix milliseconds by the source's
 * clock. Returns null if it is unknown.
 */
export async function readLastRecordTime(dataDirectory: string): Promise<number | null> {
  const { systemId, redoLsn, recovery } = await readControlFile(dataDirectory);
  let atMs = recovery?.checkpointAtMs ?? null;
  for await (const records of (await openWalDirectory(dataDirectory, systemId)).readBatches(redoLsn))
    for (const record of records) atMs = decodeTransactionRecord(record)?.atMs ?? atMs;
  return atMs;
}
