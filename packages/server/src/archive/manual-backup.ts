// The backups of `understudy backup create`: an extra base backup in a cluster's archive, or a single backup. A single
// backup is an archive of its own, with one base backup and the WAL that it needs.

import { randomUUID } from 'node:crypto';
import { type ArchivedPosition, formatManualBackupId, isBackupUsable, wasClockSetBack } from '@understudy/core/archive';
import { parseLsn } from '@understudy/core/cluster';
import { type Endpoint, withConnection } from '../postgres/client/connection.ts';
import { pollUntil } from '../waiting.ts';
import { Archive, type BackupRecord, toArchivedBackup } from './archive.ts';
import { takeBackupToArchive } from './base-backup.ts';
import { ArchiveError, type ArchiveStorage } from './storage/storage.ts';
import { archiveWal, queryIdentityAndWalPosition } from './wal-session.ts';

const QUERY_TIMEOUT_MS = 10_000;
/** How long a backup waits for its WAL while the archive does not advance. */
const WAL_TIMEOUT_MS = 300_000;
const POLL_MS = 250;

interface SourceServer {
  readonly id: string;
  readonly endpoint: Endpoint;
}

/**
 * Adds a full backup to an archive that the cluster's archiver is writing, and waits until the archiver has stored the
 * WAL that the backup needs. Throws `archive-gap` if that WAL does not arrive, and the errors of `takeBackupToArchive`.
 */
export async function addBackupToArchive(archive: Archive, server: SourceServer): Promise<BackupRecord> {
  const id = formatManualBackupId(Date.now());
  const record = await takeBackupToArchive(archive, server, new AbortController().signal, null, { id });
  const position = await waitForWalOfBackup(archive, record);
  if (position !== null && isBackupUsable(toArchivedBackup(record), position)) return record;
  await archive.removeBackup(id);
  throw new ArchiveError('archive-gap', 'the archive has not received the WAL that the backup needs');
}

/** Returns the first position after the end of the backup, or null if the archive stops advancing before that. */
async function waitForWalOfBackup(
  archive: Archive,
  { endLsn, endedAtMs }: BackupRecord,
): Promise<ArchivedPosition | null> {
  for (let previous: ArchivedPosition | null = null; ; ) {
    const readChanged = async (): Promise<ArchivedPosition | null> => {
      const current = await archive.readPosition();
      return current?.atMs === previous?.atMs && current?.lsn === previous?.lsn ? null : current;
    };
    const position = await pollUntil(readChanged, { timeoutMs: WAL_TIMEOUT_MS, intervalMs: POLL_MS });
    if (position === null) return null;
    // After the clock was set back, only the LSN tells.
    if (wasClockSetBack(endedAtMs, Date.now()) ? position.lsn >= parseLsn(endLsn) : position.atMs >= endedAtMs)
      return position;
    previous = position;
  }
}

/**
 * Writes a single backup of the server into empty storage. The archive's position is written last, and without it the
 * archive cannot be restored. After an error, everything that was written is removed.
 *
 * @throws `archive-foreign` if the storage holds an archive. Also throws the errors of `takeBackupToArchive` and
 *   `archiveWal`.
 */
export async function createSingleBackup(
  storage: ArchiveStorage,
  cluster: string,
  server: SourceServer,
): Promise<BackupRecord> {
  const { endpoint } = server;
  const serverWal = await withConnection(endpoint, { timeoutMs: QUERY_TIMEOUT_MS }, queryIdentityAndWalPosition);
  const { systemId, segmentBytes, timeline, historyText } = serverWal;
  // No cluster has this ID, so none can continue the archive.
  const owner = { schema: 1, id: randomUUID(), cluster, systemId, segmentBytes } as const;
  const archive = await Archive.openOrCreate(storage, owner, true);
  try {
    if (historyText !== null) await archive.putHistory(timeline, historyText);
    const record = await takeBackupToArchive(archive, server, new AbortController().signal);
    const timelineChangedError = new ArchiveError('archive-gap', 'the primary changed during the backup');
    if (record.timeline !== timeline) throw timelineChangedError;
    const lsn = parseLsn(record.endLsn);
    const stop = new AbortController();
    const reached: ArchivedPosition[] = [];
    await archiveWal({
      archive,
      endpoint,
      serverWal: { ...serverWal, lsn },
      archivedPosition: null,
      restoredTimelines: [],
      signal: AbortSignal.any([stop.signal, AbortSignal.timeout(WAL_TIMEOUT_MS)]),
      beforeFlush: async () => undefined,
      onPosition: async position => {
        reached.push(position);
        stop.abort();
      },
    }).catch((error: unknown) => {
      if (reached.length === 0) throw error;
    });
    const position = reached.at(-1);
    if (position?.timeline !== timeline) throw timelineChangedError;
    await archive.writePosition(position);
    return record;
  } catch (error) {
    await removeAllObjects(storage).catch(() => undefined);
    throw error;
  }
}

async function removeAllObjects(storage: ArchiveStorage): Promise<void> {
  for (const name of await storage.list('')) await storage.remove(name);
}
