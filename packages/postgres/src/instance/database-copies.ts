// Detects data on which replay would copy a database from a source that has changed (`findWrongDatabaseCopy`).

import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import { findWrongDatabaseCopy } from '@understudy/core/wal';
import { exists, nullIfMissing, writeFileAtomically } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import type { Connection } from '../client/connection.ts';
import type { ServerSpec } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { openWalDirectory } from '../formats/wal-reader.ts';

/** The file goes away with the data that it describes. Base backups skip names with this prefix. */
const MARKER = 'pgsql_tmp.understudy-wrong-copy';

/** Returns a text that changes when a database is created, moved or dropped. */
export async function queryDatabasesVersion(connection: Connection): Promise<string> {
  const [rows] = await connection.query(
    "SELECT pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(oid, ' ', xmin), 0)) AS version FROM pg_catalog.pg_database",
  );
  return rows?.[0]?.['version'] ?? '';
}

/** Applies `findWrongDatabaseCopy` to the directory's WAL from `fromLsn` on. */
export async function findWrongCopyIn(
  dataDirectory: string,
  fromLsn: Lsn,
  filesLsn: Lsn,
  major: number,
): Promise<string | null> {
  const wal = await openWalDirectory(dataDirectory, (await readControlFile(dataDirectory)).systemId);
  return await findWrongDatabaseCopy(wal.readBatches(fromLsn), filesLsn, major);
}

/**
 * Marks a stopped server's data if its next start repeats a copy wrongly. That concerns a standby that has crashed,
 * also between its promotion and its first checkpoint. Without the mark, a restartpoint would remove the evidence.
 */
export async function markWrongCopy({ account, paths: { dataDirectory }, provider }: ServerSpec): Promise<void> {
  const { state, redoLsn, recovery } = await readControlFile(dataDirectory);
  const filesLsn = recovery?.minRecoveryLsn ?? 0n;
  if (state === 'shut-down-in-recovery' || filesLsn <= redoLsn) return;
  // A clone or a rewind has made its own check.
  if (await exists(join(dataDirectory, 'backup_label'))) return;
  const copy = await findWrongCopyIn(dataDirectory, redoLsn, filesLsn, provider.version.major);
  if (copy !== null)
    await writeFileAtomically(
      account,
      join(dataDirectory, MARKER),
      `its crash recovery has damaged a database, because ${copy}`,
    );
}

/** Returns the finding of {@link markWrongCopy}, or null. */
export const readWrongCopyMark = (dataDirectory: string): Promise<string | null> =>
  readFile(join(dataDirectory, MARKER), 'utf8').catch(nullIfMissing);
