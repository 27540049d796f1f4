// Finds the copies of a database's directory that replay would get wrong.
//
// CREATE DATABASE … STRATEGY FILE_COPY (every CREATE DATABASE in PostgreSQL 14) and ALTER DATABASE … SET TABLESPACE log
// only the two directories. Replay deletes the target and copies the source as it is then (dbase_redo in dbcommands.c).
// After a standby's crash, and in a base backup, the source may be newer than the record, or gone.

import type { Lsn } from '../cluster/index.ts';
import { RMGR, type WalRecord } from './reader.ts';
import { decodeRecordBody, readRelationKey } from './record-body.ts';

/** From dbcommands_xlog.h and storage_xlog.h. */
const [FILE_COPY, DROP_IN_14, DROP, TRUNCATE] = [0x00, 0x10, 0x20, 0x20];

export const isDatabaseFileCopy = ({ resourceManager, info }: WalRecord): boolean =>
  resourceManager === RMGR.database && (info & 0xf0) === FILE_COPY;

/** DROP DATABASE writes this record, and so does a move to another tablespace. */
export const isDatabaseRemoval = ({ resourceManager, info }: WalRecord, major: number): boolean =>
  resourceManager === RMGR.database && (info & 0xf0) === (major === 14 ? DROP_IN_14 : DROP);

/**
 * Describes a copy before `filesLsn` whose source a later record changes, or returns null if there is none. A copy
 * that is dropped before `filesLsn` does not count.
 *
 * @param batches The records from the start of the replay on.
 * @param filesLsn The position up to which the data files may have changes.
 */
export async function findWrongDatabaseCopy(
  batches: AsyncIterable<Iterable<WalRecord>>,
  filesLsn: Lsn,
  major: number,
): Promise<string | null> {
  // A directory is named `tablespace/database/`, as in a `RelationKey`. The key is the target.
  const copies = new Map<string, { readonly source: string; readonly text: string; isWrong: boolean }>();
  for await (const records of batches)
    for (const record of records) {
      const isInFiles = record.lsn < filesLsn;
      if (!isInFiles && copies.size === 0) return null;
      if (isInFiles && isDatabaseFileCopy(record)) {
        const [database, tablespace, sourceDatabase, sourceTablespace] = readOids(record);
        copies.set(`${tablespace}/${database}/`, {
          source: `${sourceTablespace}/${sourceDatabase}/`,
          text: `transaction ${record.xid} copied or moved the database with OID ${database} file by file, and the source has changed since`,
          isWrong: database === sourceDatabase,
        });
      } else if (copies.size > 0)
        for (const path of listChangedPaths(record, major)) {
          if (isInFiles) copies.delete(path);
          for (const copy of copies.values()) copy.isWrong ||= path.startsWith(copy.source);
        }
    }
  return [...copies.values()].find(({ isWrong }) => isWrong)?.text ?? null;
}

function readOids(record: WalRecord): readonly number[] {
  const { data } = decodeRecordBody(record)!;
  return Array.from({ length: data.byteLength / 4 }, (_, i) => data.getUint32(4 * i, true));
}

/** Returns the relations that the record changes, or the directories that it removes. */
function listChangedPaths(record: WalRecord, major: number): readonly string[] {
  const type = record.info & 0xf0;
  if (isDatabaseRemoval(record, major)) {
    const [database, _count, ...tablespaces] = readOids(record);
    return tablespaces.map(tablespace => `${tablespace}/${database}/`);
  }
  const body = decodeRecordBody(record, major);
  if (record.resourceManager === RMGR.storage && type === TRUNCATE) return [readRelationKey(body!.data, 4)];
  return body?.blocks.map(({ relation }) => relation) ?? [];
}
