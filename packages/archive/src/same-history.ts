// Checks that an archive is the past of the cluster that is about to use it. The rules are in
// core/src/archive/same-history.ts; this file collects their inputs from the cluster's directory and from the server.

import { createHash } from 'node:crypto';
import { dirname } from 'node:path';
import {
  type ArchivedHistory,
  type ArchivedPosition,
  type ArchiveWriter,
  findContiguousWalRanges,
  findHistoryConflict,
  findLastCommonWalRange,
  findWriterConflict,
} from '@understudy/core/archive';
import { formatLsn, isWalAncestor, minLsn } from '@understudy/core/cluster';
import { walSegmentName, walSegmentStart } from '@understudy/core/wal';
import { nullIfMissing, syncDirectory } from '@understudy/os';
import { constants, open, readFile, realpath, stat } from '@understudy/os/fs';
import { type Endpoint, queryOnce } from '@understudy/postgres/client';
import type { Archive } from './archive.ts';
import { ArchiveError, toObjectFault } from './storage/storage.ts';
import type { ServerIdentityAndWalPosition } from './wal-session.ts';

const SEQUENCE_DIGITS = 16;
const DIGEST_TIMEOUT_MS = 300_000;

/**
 * Describes the cluster directory that contains `sequenceFile`. The fingerprint covers the machine, the path and the
 * inode. It omits the host name, which changes whenever a container is recreated.
 */
export async function readArchiveWriter(sequenceFile: string): Promise<ArchiveWriter> {
  const directory = await realpath(dirname(sequenceFile));
  const { ino } = await stat(directory, { bigint: true });
  const machineId = await readFile('/etc/machine-id', 'utf8').catch(() => '');
  const sequence = (await readFile(sequenceFile, 'utf8').catch(nullIfMissing)) ?? '0';
  return {
    directory,
    fingerprint: createHash('sha256').update([machineId.trim(), ino, directory].join('\n')).digest('hex'),
    sequence: Number.parseInt(sequence, 10) || 0,
  };
}

/**
 * Durably counts a write of the archive's position, and returns the writer to record with it. Call this before the
 * write, so that a crash never leaves the archive ahead of the directory.
 */
export async function countArchiveWrite(sequenceFile: string): Promise<ArchiveWriter> {
  const previous = await readArchiveWriter(sequenceFile);
  const sequence = previous.sequence + 1;
  // The file is overwritten in place, because archiving must go on when the disk is full.
  const file = await open(sequenceFile, constants.O_WRONLY | constants.O_CREAT, 0o600);
  try {
    await file.write(`${String(sequence).padStart(SEQUENCE_DIGITS, '0')}\n`, 0);
    await file.datasync();
  } finally {
    await file.close();
  }
  if (sequence === 1) await syncDirectory(previous.directory);
  return { ...previous, sequence };
}

/** Throws `archive-diverged` unless the directory of `sequenceFile` is the one that last wrote the position. */
export async function assertIsArchiveWriter(
  archive: Archive,
  position: ArchivedPosition | null,
  sequenceFile: string,
): Promise<void> {
  if (!position?.writer) return;
  const { directory } = position.writer;
  const own = await readArchiveWriter(sequenceFile);
  const conflict = findWriterConflict(position.writer, own);
  if (conflict === 'outdated')
    throw divergedError(
      archive,
      `a cluster in ${directory} wrote to it until ${new Date(position.atMs).toISOString()}, and this cluster, in ${own.directory}, was started from an older copy or snapshot of that one`,
    );
  if (conflict === 'relocated')
    throw new ArchiveError(
      'archive-diverged',
      `The archive ${archive.storage.displayName} was written by a cluster in ${directory}. This cluster, in ${own.directory}, is a copy of that one, or was moved. If the original is gone for good, run \`understudy up --claim-archive\``,
    );
}

/**
 * Makes a moved directory the writer of its archive. Throws `archive-diverged` if the archive is ahead of the
 * directory.
 */
export async function claimArchive(archive: Archive, sequenceFile: string): Promise<void> {
  const position = await archive.readPosition();
  const writer = await readArchiveWriter(sequenceFile);
  if (position && findWriterConflict(position.writer, writer) === 'relocated')
    await archive.writePosition({ ...position, writer });
  else await assertIsArchiveWriter(archive, position, sequenceFile);
}

/**
 * Throws `archive-diverged` unless the archived WAL is the past of the server. The WAL's content is compared only if
 * both still have their last common segment. A server that lacks it causes an `archive-gap` later, and a damaged
 * copy in the archive is recorded as such.
 */
export async function assertArchiveIsServersPast(
  archive: Archive,
  history: ArchivedHistory,
  server: ServerIdentityAndWalPosition,
  endpoint: Endpoint,
  signal: AbortSignal,
): Promise<void> {
  const conflict = findHistoryConflict(history, server);
  // The new leader of a standby cluster may not have received everything that the previous leader archived.
  if (conflict !== null && server.isInRecovery && history.position && isWalAncestor(server, history.position))
    throw new Error(`the server has not caught up with the archive yet: ${conflict}`);
  if (conflict !== null) throw divergedError(archive, conflict);

  const range = findLastCommonWalRange(history, server);
  if (range === null) return;
  const { startLsn } = range;
  const { segmentBytes } = history;
  const objects = await archive.listWal(range.archiveTimeline);
  const parts = findContiguousWalRanges(
    objects.filter(object => walSegmentStart(object.startLsn, segmentBytes) === startLsn),
    startLsn,
  );
  const lastPart = parts.at(-1);
  if (lastPart === undefined) return;
  const endLsn = minLsn(range.endLsn, lastPart.endLsn);
  const bytes = Number(endLsn - startLsn);
  const name = walSegmentName(range.serverTimeline, startLsn, segmentBytes);
  const sql = `SELECT pg_catalog.encode(pg_catalog.sha256(pg_catalog.pg_read_binary_file('pg_wal/${name}', 0, ${bytes}, true)), 'hex') AS digest`;
  const [rows] = await queryOnce(endpoint, { timeoutMs: DIGEST_TIMEOUT_MS, signal }, sql);
  const serverDigest = rows?.[0]?.['digest'] ?? null;
  if (serverDigest === null) return;
  const archived = await archive.readSegment({ name, startLsn, parts, lastPart }).catch(toObjectFault);
  if ('state' in archived) {
    // The inventory shows what is cold or lacks its key, and notices when that ends.
    if (archived.state !== 'damaged') return;
    const damage = await archive.readDamageRecord();
    const walNames = [...new Set([...damage.walNames, ...parts.map(part => part.name)])];
    await archive.recordDamage({ ...damage, walNames });
  } else if (createHash('sha256').update(archived.subarray(0, bytes)).digest('hex') !== serverDigest)
    throw divergedError(archive, `its WAL before ${formatLsn(endLsn)} differs from this server's`);
}

function divergedError({ storage }: Archive, reason: string): ArchiveError {
  return new ArchiveError(
    'archive-diverged',
    `The archive ${storage.displayName} does not match the data of this cluster: ${reason}`,
  );
}
