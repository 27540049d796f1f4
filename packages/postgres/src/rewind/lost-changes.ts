// Finds out whether discarding a server's WAL from some point on would lose data. A primary without clients still
// writes WAL: checkpoints, Understudy's test commits, and the results of ANALYZE.

import { join } from 'node:path';
import { formatLsn, type Lsn, type WalPosition } from '@understudy/core/cluster';
import { RMGR, transactionRecordKind, type WalRecord } from '@understudy/core/wal';
import { readdir } from '@understudy/os/fs';
import { readControlFile } from '../formats/control-file.ts';
import { WalDirectory } from '../formats/wal-reader.ts';
import { readWalSegmentBytes } from '../formats/wal-segments.ts';
import { decodeKnownRecord } from './changes.ts';
import { findCheckpointBefore } from './divergence.ts';

/** From heapam_xlog.h. */
const [HEAP_OPMASK, HEAP_INPLACE, HEAP2_MULTI_INSERT] = [0x70, 0x70, 0x50];
/** From xl_logical_message in message.h, on 64-bit machines. */
const MESSAGE_PREFIX_OFFSET = 24;
const OWN_PREFIX = 'understudy\0';
/** Matches the relation keys of pg_statistic, pg_statistic_ext_data and their TOAST tables. */
const STATISTICS = /\b(2619|2840|3429|3430)$/;

/**
 * Returns null if no transaction that changed data has committed at or after `forkLsn`. Otherwise returns a phrase that
 * names the first commit that may have, or says why the WAL cannot be read. The server may be running. Its WAL must
 * reach `end`, and is read as far as it goes on that timeline.
 */
export async function findLostChange(
  dataDirectory: string,
  major: number,
  end: WalPosition,
  forkLsn: Lsn,
): Promise<string | null> {
  const fork = `their histories diverge at ${formatLsn(forkLsn)}`;
  return await findLostCommit(dataDirectory, major, end, forkLsn).then(
    lsn => (lsn === null ? null : `${fork}, and a transaction committed here at ${formatLsn(lsn)}`),
    (error: Error) => `${fork}, and the WAL after that cannot be checked (${error.message})`,
  );
}

/** Like `findLostChange`, but returns the LSN of the commit, and throws if the WAL cannot be read. */
export async function findLostCommit(
  dataDirectory: string,
  major: number,
  end: WalPosition,
  forkLsn: Lsn,
): Promise<Lsn | null> {
  const control = await readControlFile(dataDirectory);
  if (control.recovery === null) throw new Error('pg_control of this release of PostgreSQL is not known');
  const directory = join(dataDirectory, 'pg_wal');
  const segmentBytes = await readWalSegmentBytes(directory, await readdir(directory));
  const lineage = [...end.history, { timeline: end.timeline, endLsn: null }];
  const wal = new WalDirectory(directory, lineage, control.systemId, segmentBytes);
  const { data } = decodeKnownRecord(await findCheckpointBefore(wal, control, forkLsn), major);
  // Any transaction up to this ID may have changed data: before the checkpoint, itself, or in a subtransaction.
  let lastWriterXid = data.getUint32(control.recovery.nextXidOffset, true) - 1;
  let lsn = data.getBigUint64(0, true);
  for await (const record of wal.readRecords(lsn)) {
    const isNewerXid = record.xid !== 0 && ((record.xid - lastWriterXid) | 0) > 0;
    if (isNewerXid && changesData(record, major)) lastWriterXid = record.xid;
    const kind = transactionRecordKind(record);
    if (record.nextLsn > forkLsn && (kind === 'commit' ? !isNewerXid : kind?.includes('prepare'))) return record.lsn;
    lsn = record.nextLsn;
  }
  if (lsn < end.lsn) throw new Error(`it ends at ${formatLsn(lsn)} on this member`);
  return null;
}

/** An application's logical message is data, such as an entry of an outbox. Understudy's own are test commits. */
function isOwnMessage({ buffer, byteOffset, byteLength }: DataView): boolean {
  const prefixEnd = MESSAGE_PREFIX_OFFSET + OWN_PREFIX.length;
  return (
    Buffer.from(buffer, byteOffset, byteLength).toString('latin1', MESSAGE_PREFIX_OFFSET, prefixEnd) === OWN_PREFIX
  );
}

function changesData(record: WalRecord, major: number): boolean {
  const { resourceManager, info } = record;
  if (resourceManager === RMGR.sequence || resourceManager >= RMGR.firstCustom) return true;
  if (resourceManager === RMGR.logicalMessage) return !isOwnMessage(decodeKnownRecord(record, major).data);
  const changesRows =
    (resourceManager === RMGR.heap && (info & HEAP_OPMASK) !== HEAP_INPLACE) ||
    (resourceManager === RMGR.heap2 && (info & HEAP_OPMASK) === HEAP2_MULTI_INSERT);
  return changesRows && decodeKnownRecord(record, major).blocks.some(({ relation }) => !STATISTICS.test(relation));
}
