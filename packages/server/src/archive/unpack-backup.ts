// Unpacks a base backup from the archive into a directory, as the first step of a restore.

import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import type { ArchivedBackup } from '@understudy/core/archive';
import { assertManifestMatches } from '../postgres/datadir/backup.ts';
import { combineBackups } from '../postgres/datadir/incremental-files.ts';
import { rewriteWalForInPlaceTablespaces } from '../postgres/datadir/restore.ts';
import { unpackArchiveStream, unpackInPlaceTablespace } from '../postgres/datadir/unpack.ts';
import { type FileDigest, findManifestMismatches, parseManifest } from '../postgres/formats/backup-manifest.ts';
import type { OsAccount } from '../postgres/os/account.ts';
import { markBufferFreeable } from '../postgres/os/buffer-release.ts';
import { PostgresError } from '../postgres/os/errors.ts';
import { makePrivateDirectory } from '../postgres/os/files.ts';
import type { Archive, BackupRecord } from './archive.ts';

/** Number of chunks that are fetched ahead of the one being unpacked. */
const PREFETCH_CHUNKS = 4;

interface UnpackOptions {
  /** An empty directory to unpack into. */
  readonly tempPath: string;
  readonly account: OsAccount | null;
  readonly onProgress: (bytesDone: number, bytesTotal: number) => void;
  readonly signal: AbortSignal | undefined;
}

/**
 * Unpacks a base backup and checks it against its manifest. An incremental backup is combined with its full backup.
 *
 * @throws `clone-unverified`, `ArchiveError`
 */
export async function unpackBackup(
  archive: Archive,
  backup: ArchivedBackup,
  { tempPath, account, onProgress, signal }: UnpackOptions,
): Promise<void> {
  const records = await archive.listBackups();
  const record = requireRecord(records, backup.id);
  const fullBackup = backup.basedOn === undefined ? null : requireRecord(records, backup.basedOn);
  let bytesDone = 0;
  const onBytes = (bytes: number): void => {
    signal?.throwIfAborted();
    bytesDone += bytes;
    onProgress(bytesDone, record.bytes + (fullBackup?.bytes ?? 0));
  };
  const paths = await unpackSingleBackup(archive, record, tempPath, account, onBytes);
  if (fullBackup !== null) {
    // Unpack the full backup into a subdirectory of `tempPath`, so that deleting `tempPath` after a failed restore
    // removes both backups.
    const fullBackupDirectory = join(tempPath, 'understudy_full_backup');
    await makePrivateDirectory(account, fullBackupDirectory);
    await unpackSingleBackup(archive, fullBackup, fullBackupDirectory, account, onBytes);
    await combineBackups(tempPath, paths, fullBackupDirectory, signal);
    await rm(fullBackupDirectory, { recursive: true });
  }
  await rewriteWalForInPlaceTablespaces(tempPath);
}

function requireRecord(records: readonly BackupRecord[], id: string): BackupRecord {
  const record = records.find(candidate => candidate.id === id);
  if (!record) throw new PostgresError('clone-unverified', `the base backup ${id} is no longer in the archive`);
  return record;
}

/**
 * Unpacks one full or incremental backup and checks it against its manifest. Returns the paths of the unpacked files.
 */
async function unpackSingleBackup(
  archive: Archive,
  record: BackupRecord,
  tempPath: string,
  account: OsAccount | null,
  onBytes: (bytes: number) => void,
): Promise<Iterable<string>> {
  const { tablespaces = [] } = record;
  const content = new ByteStreamReader(fetchChunks(archive, record, onBytes));
  const digests = new Map<string, FileDigest>();
  const addDigests = (found: ReadonlyMap<string, FileDigest>): void =>
    found.forEach((digest, name) => digests.set(name, digest));
  let startBytes = 0;
  for (const { oid, endBytes } of tablespaces) {
    addDigests(
      await unpackInPlaceTablespace(Readable.from(content.take(endBytes - startBytes)), tempPath, oid, account),
    );
    startBytes = endBytes;
  }
  const inPlaceTablespaces = new Map(tablespaces.map(({ oid }) => [oid, null]));
  addDigests(
    await unpackArchiveStream(
      Readable.from(content.take(Number.POSITIVE_INFINITY)),
      tempPath,
      account,
      inPlaceTablespaces,
    ),
  );
  assertManifestMatches(findManifestMismatches(parseManifest(await archive.readManifest(record.id)), digests));
  return digests.keys();
}

/** Splits a stream of buffers into consecutive sections of given lengths. */
class ByteStreamReader {
  readonly #source: AsyncGenerator<Buffer>;
  #remainder: Buffer = Buffer.alloc(0);

  constructor(source: AsyncGenerator<Buffer>) {
    this.#source = source;
  }

  async *take(bytes: number): AsyncGenerator<Buffer> {
    for (let remaining = bytes; remaining > 0; ) {
      if (this.#remainder.length === 0) {
        const next = await this.#source.next();
        if (next.done) return;
        this.#remainder = next.value;
      }
      const part = this.#remainder.subarray(0, remaining);
      this.#remainder = this.#remainder.subarray(part.length);
      remaining -= part.length;
      yield part;
    }
  }
}

/** Yields the backup's chunks in order, prefetching the next few. */
async function* fetchChunks(
  archive: Archive,
  record: BackupRecord,
  onBytes: (bytes: number) => void,
): AsyncGenerator<Buffer> {
  const fetch = (name: string): Promise<Buffer> => {
    const chunk = archive.readBackupChunk(name);
    // Avoid an unhandled rejection. The error surfaces when the chunk is awaited.
    chunk.catch(() => undefined);
    return chunk;
  };
  const prefetched = record.pieces.slice(0, PREFETCH_CHUNKS).map(fetch);
  for (let next = PREFETCH_CHUNKS; prefetched.length > 0; next += 1) {
    const chunk = await prefetched.shift()!;
    const name = record.pieces[next];
    if (name !== undefined) prefetched.push(fetch(name));
    onBytes(chunk.length);
    yield markBufferFreeable(chunk);
  }
}
