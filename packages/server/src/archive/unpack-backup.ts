// Unpacks a base backup from the archive into a directory, as the first step of a restore.

import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import type { ArchivedBackup } from '@understudy/core/archive';
import type { Account } from '../postgres/account.ts';
import { requireMatch } from '../postgres/backup.ts';
import { type FileDigest, findMismatches, parseManifest } from '../postgres/backup-manifest.ts';
import { PostgresError } from '../postgres/errors.ts';
import { makePrivateDirectory } from '../postgres/files.ts';
import { combineBackups } from '../postgres/incremental-files.ts';
import { keepTablespacesInside } from '../postgres/restore.ts';
import { disposable } from '../postgres/spent-memory.ts';
import { unpackStream, unpackTablespaceInside } from '../postgres/unpack.ts';
import type { Archive, BackupRecord } from './archive.ts';

/** Number of chunks that are fetched ahead of the one being unpacked. */
const PIECES_AHEAD = 4;

interface UnpackOptions {
  /** An empty directory to unpack into. */
  readonly side: string;
  readonly account: Account | null;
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
  { side, account, onProgress, signal }: UnpackOptions,
): Promise<void> {
  const records = await archive.backups();
  const record = recordOf(records, backup.id);
  const full = backup.basedOn === undefined ? null : recordOf(records, backup.basedOn);
  let bytesDone = 0;
  const onBytes = (bytes: number): void => {
    signal?.throwIfAborted();
    bytesDone += bytes;
    onProgress(bytesDone, record.bytes + (full?.bytes ?? 0));
  };
  const paths = await unpackOne(archive, record, side, account, onBytes);
  if (full !== null) {
    // Use a subdirectory, so that it is removed together with a failed restore.
    const earlier = join(side, 'understudy_full_backup');
    await makePrivateDirectory(account, earlier);
    await unpackOne(archive, full, earlier, account, onBytes);
    await combineBackups(side, paths, earlier, signal);
    await rm(earlier, { recursive: true });
  }
  await keepTablespacesInside(side);
}

function recordOf(records: readonly BackupRecord[], id: string): BackupRecord {
  const record = records.find(each => each.id === id);
  if (!record) throw new PostgresError('clone-unverified', `the base backup ${id} is no longer in the archive`);
  return record;
}

/** Returns the paths of the unpacked files. */
async function unpackOne(
  archive: Archive,
  record: BackupRecord,
  side: string,
  account: Account | null,
  onBytes: (bytes: number) => void,
): Promise<Iterable<string>> {
  const { tablespaces = [] } = record;
  const content = new Content(pieces(archive, record, onBytes));
  const digests = new Map<string, FileDigest>();
  const note = (found: ReadonlyMap<string, FileDigest>): void => found.forEach((digest, name) => digests.set(name, digest));
  let startBytes = 0;
  for (const { oid, endBytes } of tablespaces) {
    note(await unpackTablespaceInside(Readable.from(content.take(endBytes - startBytes)), side, oid, account));
    startBytes = endBytes;
  }
  const inside = new Map(tablespaces.map(({ oid }) => [oid, null]));
  note(await unpackStream(Readable.from(content.take(Number.POSITIVE_INFINITY)), side, account, inside));
  requireMatch(findMismatches(parseManifest(await archive.readManifest(record.id)), digests));
  return digests.keys();
}

/** Splits a stream of buffers into consecutive sections of given lengths. */
class Content {
  readonly #source: AsyncGenerator<Buffer>;
  #rest: Buffer = Buffer.alloc(0);

  constructor(source: AsyncGenerator<Buffer>) {
    this.#source = source;
  }

  async *take(bytes: number): AsyncGenerator<Buffer> {
    for (let left = bytes; left > 0; ) {
      if (this.#rest.length === 0) {
        const next = await this.#source.next();
        if (next.done) return;
        this.#rest = next.value;
      }
      const part = this.#rest.subarray(0, left);
      this.#rest = this.#rest.subarray(part.length);
      left -= part.length;
      yield part;
    }
  }
}

/** Yields the backup's chunks in order, prefetching the next few. */
async function* pieces(archive: Archive, record: BackupRecord, onBytes: (bytes: number) => void): AsyncGenerator<Buffer> {
  const fetch = (name: string): Promise<Buffer> => {
    const piece = archive.readPiece(name);
    // Avoid an unhandled rejection. The error surfaces when the chunk is awaited.
    piece.catch(() => undefined);
    return piece;
  };
  const coming = record.pieces.slice(0, PIECES_AHEAD).map(fetch);
  for (let next = PIECES_AHEAD; coming.length > 0; next += 1) {
    const piece = await coming.shift()!;
    const name = record.pieces[next];
    if (name !== undefined) coming.push(fetch(name));
    onBytes(piece.length);
    yield disposable(piece);
  }
}
