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

/** Pieces of a base backup that are fetched ahead of the one that is unpacked. */
const PIECES_AHEAD = 4;

interface UnpackOptions {
  /** An empty directory. */
  readonly side: string;
  readonly account: Account | null;
  readonly onProgress: (bytesDone: number, bytesTotal: number) => void;
  readonly signal: AbortSignal | undefined;
}

/** Unpacks a base backup, checked against its manifest; an incremental one together with its full one. Throws `clone-unverified`, ArchiveError. */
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
    // Inside, so that it goes with a restore that fails.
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

/** Gives the paths of its files. */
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

/** What flows by, taken piece by piece of other lengths than it comes in. */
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

/** In order, some of them fetched ahead. */
async function* pieces(archive: Archive, record: BackupRecord, onBytes: (bytes: number) => void): AsyncGenerator<Buffer> {
  const fetch = (name: string): Promise<Buffer> => {
    const piece = archive.readPiece(name);
    // Told where it is waited for.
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
