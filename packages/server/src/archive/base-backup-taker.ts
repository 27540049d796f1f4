// Streams a base backup from a server into the archive, in compressed chunks.

import { type Lsn, formatLsn, parseLsn } from '@understudy/core/cluster';
import { ArchiveDigests } from '../postgres/archive-digests.ts';
import { requireMatch } from '../postgres/backup.ts';
import { findMismatches, type FileDigest, MANIFEST_LIMIT_BYTES, parseManifest } from '../postgres/backup-manifest.ts';
import { type BackupSink, streamBaseBackup } from '../postgres/base-backup.ts';
import { type Connection, type Endpoint, withConnection } from '../postgres/connection.ts';
import { PostgresError } from '../postgres/errors.ts';
import { BLOCK_BYTES, BLOCKS_IN_FILE } from '../postgres/incremental-files.ts';
import { disposable } from '../postgres/spent-memory.ts';
import type { Tablespace } from '../postgres/tablespaces.ts';
import type { Archive, BackupRecord } from './archive.ts';

/** A backup is stored in chunks of this size. Each is compressed, uploaded, verified and fetched on its own. */
const PIECE_BYTES = 16 * 1024 * 1024;
/** Limits the concurrent uploads, and thus the memory use. */
const PIECES_WAITING = 4;

/**
 * Takes a base backup of a running primary or replica, including the WAL that it needs, and verifies it against PostgreSQL's manifest while streaming. After an error, the partial backup is removed, since the archive may be full.
 *
 * @param base ID of a full backup. If the server summarizes its WAL, only the changes since that backup are sent.
 * @throws `clone-unverified`, `ArchiveError`, and the errors of `withConnection`.
 */
export async function takeBaseBackup(
  archive: Archive,
  server: { readonly id: string; readonly endpoint: Endpoint },
  signal: AbortSignal,
  base: string | null = null,
): Promise<BackupRecord> {
  return await withConnection(server.endpoint, { deadlineMs: null, applicationName: 'understudy_backup', signal }, async connection => {
    const [version] = await connection.query(
      "SELECT pg_catalog.current_setting('server_version_num') AS number, pg_catalog.current_setting('server_version') AS text",
    );
    const basedOn = base !== null && (await knowsChanges(connection)) ? base : null;
    const since = basedOn === null ? undefined : await archive.readManifest(basedOn);
    const id = new Date().toISOString().replaceAll(/[-:]/g, '');
    const sink = new PieceSink(archive, id);
    try {
      await streamBaseBackup(connection, Math.floor(Number(version?.[0]?.['number']) / 10_000), sink, since);
      const about = { id, from: server.id, serverVersion: version?.[0]?.['text'] ?? '', ...(basedOn && { basedOn }) };
      return await finish(connection, about, archive, sink);
    } catch (error) {
      await sink.abandon();
      // There is no time for this during shutdown. The next cleanup removes the objects.
      if (!signal.aborted) await archive.removeBackup(id).catch(() => undefined);
      throw error;
    }
  });
}

async function knowsChanges(connection: Connection): Promise<boolean> {
  const [rows] = await connection.query(`SELECT name FROM pg_catalog.pg_settings
    WHERE (name, setting) IN (('summarize_wal', 'on'), ('block_size', '${BLOCK_BYTES}'), ('segment_size', '${BLOCKS_IN_FILE}'))`);
  return rows?.length === 3;
}

async function finish(
  connection: Connection,
  about: Pick<BackupRecord, 'id' | 'from' | 'serverVersion' | 'basedOn'>,
  archive: Archive,
  sink: PieceSink,
): Promise<BackupRecord> {
  const { digests, pieces, storedBytes } = await sink.end();
  const manifest = Buffer.concat(sink.manifest);
  requireMatch(findMismatches(parseManifest(manifest), digests));
  const [clock] = await connection.query('SELECT (extract(epoch FROM pg_catalog.clock_timestamp()) * 1000)::bigint AS now');
  const { timeline, startLsn, endLsn } = walRange(manifest);
  const record: BackupRecord = {
    schema: 1,
    ...about,
    timeline,
    startLsn: formatLsn(startLsn),
    endLsn: formatLsn(endLsn),
    endedAtMs: Number(clock?.[0]?.['now']),
    bytes: sink.bytes,
    storedBytes,
    files: digests.size,
    pieces,
    ...(sink.tablespaces.length > 0 && { tablespaces: sink.tablespaces }),
  };
  await archive.putBackup(record, manifest);
  return record;
}

/** Returns the WAL range that a backup needs. The manifest has one range per timeline, newest first. */
export function walRange(manifest: Buffer): { timeline: number; startLsn: Lsn; endLsn: Lsn } {
  const { 'WAL-Ranges': ranges = [] } = JSON.parse(manifest.toString('utf8')) as {
    'WAL-Ranges'?: readonly { readonly Timeline: number; readonly 'Start-LSN': string; readonly 'End-LSN': string }[];
  };
  const sorted = ranges.toSorted((a, b) => a.Timeline - b.Timeline);
  const [first, last] = [sorted[0], sorted.at(-1)];
  if (!first || !last) throw new PostgresError('clone-unverified', 'the manifest does not say which WAL the backup needs');
  return { timeline: last.Timeline, startLsn: parseLsn(first['Start-LSN']), endLsn: parseLsn(last['End-LSN']) };
}

/** Splits the tar stream into chunks and uploads them. It also parses the stream as a restore would, to compute the files' checksums. */
class PieceSink implements BackupSink {
  bytes = 0;
  /** The offsets at which the tablespaces' tar archives end. They precede that of the data directory. */
  readonly tablespaces: { readonly oid: string; readonly endBytes: number }[] = [];
  readonly manifest: Buffer[] = [];
  readonly #archive: Archive;
  readonly #id: string;
  readonly #digests = new ArchiveDigests(() => this.#makeRoom());
  readonly #pieces: Promise<{ readonly name: string; readonly bytes: number }>[] = [];
  /** Buffers of uploaded chunks are reused, because allocating one costs more than filling it. */
  readonly #free: Buffer[] = [];
  #tablespace: Tablespace | null = null;
  #piece: Buffer | null = null;
  #pieceBytes = 0;
  #waiting = 0;
  #manifestBytes = 0;
  #failure: unknown = null;
  #resume: () => void = () => undefined;

  constructor(archive: Archive, id: string) {
    this.#archive = archive;
    this.#id = id;
  }

  begin(): void {}

  beginArchive(tablespace: Tablespace | null): void {
    if (this.#tablespace !== null) this.tablespaces.push({ oid: this.#tablespace.oid, endBytes: this.bytes });
    this.#tablespace = tablespace;
    this.#digests.begin(tablespace);
  }

  writeArchive(data: Buffer): boolean {
    if (this.#failure !== null) throw this.#failure;
    this.bytes += data.length;
    for (let taken = 0; taken < data.length; ) {
      this.#piece ??= this.#free.pop() ?? Buffer.allocUnsafeSlow(PIECE_BYTES);
      const bytes = data.copy(this.#piece, this.#pieceBytes, taken);
      taken += bytes;
      this.#pieceBytes += bytes;
      if (this.#pieceBytes === PIECE_BYTES) this.#cut(this.#piece);
    }
    this.#digests.write(disposable(data));
    return this.#hasRoom;
  }

  writeManifest(data: Buffer): void {
    this.#manifestBytes += data.length;
    if (this.#manifestBytes > MANIFEST_LIMIT_BYTES) throw new PostgresError('clone-failed', 'the manifest is too large');
    this.manifest.push(data);
  }

  onDrain(resume: () => void): void {
    this.#resume = resume;
  }

  /** Uploads the last chunk and waits for all uploads. */
  async end(): Promise<{ digests: ReadonlyMap<string, FileDigest>; pieces: readonly string[]; storedBytes: number }> {
    if (this.#piece !== null) this.#cut(this.#piece);
    const [digests, pieces] = await Promise.all([this.#digests.end(), Promise.all(this.#pieces)]);
    return { digests, pieces: pieces.map(({ name }) => name), storedBytes: pieces.reduce((sum, { bytes }) => sum + bytes, 0) };
  }

  /** Resolves when no upload is in progress any more. */
  async abandon(): Promise<void> {
    this.#digests.abandon();
    await Promise.allSettled(this.#pieces);
  }

  get #hasRoom(): boolean {
    return this.#waiting < PIECES_WAITING && !this.#digests.isFull;
  }

  #makeRoom(): void {
    if (this.#hasRoom) this.#resume();
  }

  #cut(memory: Buffer): void {
    const piece = this.#archive.putPiece(this.#id, this.#pieces.length, memory.subarray(0, this.#pieceBytes));
    this.#piece = null;
    this.#pieceBytes = 0;
    this.#waiting += 1;
    this.#pieces.push(piece);
    const settle = (): void => {
      this.#free.push(memory);
      this.#waiting -= 1;
      this.#makeRoom();
    };
    piece.then(settle, (error: unknown) => {
      this.#failure ??= error;
      settle();
    });
  }
}
