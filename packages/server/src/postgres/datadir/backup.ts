// Takes a base backup into a local directory, and verifies such a backup against its manifest. `restore.ts` turns a
// backup into a data directory.

import { createReadStream, createWriteStream, type WriteStream } from 'node:fs';
import { readdir, readFile, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { extract } from 'tar-stream';
import { type Endpoint, withConnection } from '../client/connection.ts';
import {
  type FileDigest,
  findManifestMismatches,
  MANIFEST_LIMIT_BYTES,
  parseManifest,
} from '../formats/backup-manifest.ts';
import type { Tablespace } from '../instance/tablespaces.ts';
import { PostgresError } from '../os/errors.ts';
import { exists, makePrivateDirectory, syncDirectory, syncTree, writeFileAtomically } from '../os/files.ts';
import { hashTarEntries, TarArchiveHasher, tablespacePath } from './archive-digests.ts';
import { type BackupSink, streamBaseBackup } from './base-backup.ts';

/**
 * File names in a backup directory. base.tar and backup_manifest have the format that pg_basebackup --format=tar
 * writes. The directory also holds one `OID.tar` per tablespace. backup.json holds the {@link BackupMetadata}.
 */
export const BACKUP_FILES = { archive: 'base.tar', manifest: 'backup_manifest', info: 'backup.json' } as const;

/** Metadata of a backup, stored in backup.json. */
export interface BackupMetadata {
  readonly schema: 1;
  readonly cluster: string;
  /** The system identifier, in decimal. */
  readonly systemId: string;
  readonly serverVersion: string;
  readonly timeline: number;
  /** The LSN at which replay starts. The backup includes all WAL from this LSN to the end of the backup. */
  readonly startLsn: string;
  readonly takenAtMs: number;
  readonly bytes: number;
  readonly files: number;
}

/**
 * Takes a base backup of a running server, including the WAL that the backup needs, into a new directory. The backup is
 * written to a staging directory, verified against its manifest, and then renamed, so `directory` never holds an
 * incomplete backup. Throws `data-directory-foreign` if `directory` already exists. Also throws `clone-unverified` and
 * the errors of withConnection.
 */
export async function takeBackupToDirectory(
  endpoint: Endpoint,
  cluster: string,
  directory: string,
): Promise<BackupMetadata> {
  if (await exists(directory)) throw new PostgresError('data-directory-foreign', `${directory} exists already`);
  const staging = `${directory}.unfinished`;
  await rm(staging, { recursive: true, force: true });
  await makePrivateDirectory(null, staging);
  try {
    const metadata = await receiveBackup(endpoint, cluster, staging);
    await writeFileAtomically(null, join(staging, BACKUP_FILES.info), `${JSON.stringify(metadata, null, 2)}\n`);
    await syncTree(staging);
    await rename(staging, directory);
    await syncDirectory(dirname(directory));
    return metadata;
  } catch (error) {
    await rm(staging, { recursive: true, force: true });
    throw error;
  }
}

async function receiveBackup(endpoint: Endpoint, cluster: string, staging: string): Promise<BackupMetadata> {
  return await withConnection(endpoint, { timeoutMs: null, applicationName: 'understudy_backup' }, async connection => {
    const [system] = await connection.query('IDENTIFY_SYSTEM');
    const [version] = await connection.query(
      "SELECT pg_catalog.current_setting('server_version_num') AS number, pg_catalog.current_setting('server_version') AS text",
    );
    const sink = new BackupFileSink(staging);
    const takenAtMs = Date.now();
    const streamed = streamBaseBackup(connection, Math.floor(Number(version?.[0]?.['number']) / 10_000), sink);
    await streamed.catch(async (error: unknown) => {
      await sink.abort();
      throw error;
    });
    const digests = await sink.end();
    const manifest = await readFile(join(staging, BACKUP_FILES.manifest));
    assertManifestMatches(findManifestMismatches(parseManifest(manifest), digests));
    return {
      schema: 1,
      cluster,
      systemId: system?.[0]?.['systemid'] ?? '',
      serverVersion: version?.[0]?.['text'] ?? '',
      timeline: Number(system?.[0]?.['timeline']),
      startLsn: readStartLsn(manifest),
      takenAtMs,
      bytes: sink.bytes,
      files: digests.size,
    };
  });
}

/** Returns the start of the first WAL range in the manifest. */
function readStartLsn(manifest: Buffer): string {
  const { 'WAL-Ranges': ranges } = JSON.parse(manifest.toString('utf8')) as {
    'WAL-Ranges'?: readonly { 'Start-LSN': string }[];
  };
  return ranges?.[0]?.['Start-LSN'] ?? '';
}

/**
 * Reads a stored backup and compares every file with the manifest. Throws `clone-unverified` if files differ or are
 * missing.
 */
export async function verifyBackup(directory: string): Promise<BackupMetadata> {
  const metadata = await readBackupMetadata(directory);
  const manifest = await readFile(join(directory, BACKUP_FILES.manifest)).catch(() => {
    throw new PostgresError('clone-unverified', `${directory} has no ${BACKUP_FILES.manifest}`);
  });
  const digests = await digestBackup(directory).catch((error: Error) => {
    throw new PostgresError('clone-unverified', `${directory} cannot be read: ${error.message}`, { cause: error });
  });
  try {
    assertManifestMatches(findManifestMismatches(parseManifest(manifest), digests));
  } catch (error) {
    if (error instanceof PostgresError) throw error;
    throw new PostgresError('clone-unverified', `${directory}: ${(error as Error).message}`, { cause: error });
  }
  return metadata;
}

async function digestBackup(directory: string): Promise<ReadonlyMap<string, FileDigest>> {
  const allDigests = new Map<string, FileDigest>();
  const tablespaces = (await listBackupTablespaces(directory)).map(oid => ({
    file: `${oid}.tar`,
    prefix: `${tablespacePath(oid)}/`,
  }));
  for (const { file, prefix } of [{ file: BACKUP_FILES.archive, prefix: '' }, ...tablespaces]) {
    const archive = extract();
    const [digests] = await Promise.all([
      hashTarEntries(archive, prefix),
      pipeline(createReadStream(join(directory, file)), archive),
    ]);
    for (const [name, digest] of digests) allDigests.set(name, digest);
  }
  return allDigests;
}

/** Returns the OIDs of the tablespaces that have an archive in the backup. */
export async function listBackupTablespaces(directory: string): Promise<readonly string[]> {
  return (await readdir(directory)).flatMap(name => /^(\d+)\.tar$/.exec(name)?.[1] ?? []);
}

/** Reads backup.json. Throws `clone-unverified` if the directory holds no backup made by Understudy. */
export async function readBackupMetadata(directory: string): Promise<BackupMetadata> {
  try {
    const metadata = JSON.parse(await readFile(join(directory, BACKUP_FILES.info), 'utf8')) as BackupMetadata;
    if (metadata.schema === 1 && typeof metadata.serverVersion === 'string') return metadata;
  } catch {
    // Reported by the throw below.
  }
  throw new PostgresError('clone-unverified', `${directory} holds no backup that Understudy has made`);
}

/** Throws `clone-unverified`, listing the mismatches, unless there are none. */
export function assertManifestMatches(mismatches: readonly string[]): void {
  if (mismatches.length === 0) return;
  throw new PostgresError('clone-unverified', 'the backup does not match its manifest', {
    detail: mismatches.join('\n'),
  });
}

/** Writes the archives and the manifest to files unchanged, and hashes the archives' contents at the same time. */
class BackupFileSink implements BackupSink {
  bytes = 0;
  readonly #directory: string;
  readonly #hasher = new TarArchiveHasher(() => this.#resumeIfReady());
  readonly #files: WriteStream[] = [];
  readonly #closePromises: Promise<void>[] = [];
  readonly #manifest: WriteStream;
  #archive: WriteStream | null = null;
  #manifestBytes = 0;
  #resume: () => void = () => undefined;

  constructor(directory: string) {
    this.#directory = directory;
    this.#manifest = this.#open(BACKUP_FILES.manifest);
  }

  begin(): void {}

  beginArchive(tablespace: Tablespace | null): void {
    this.#archive?.end();
    this.#archive = this.#open(tablespace === null ? BACKUP_FILES.archive : `${tablespace.oid}.tar`);
    this.#archive.on('drain', () => this.#resumeIfReady());
    this.#hasher.begin(tablespace);
  }

  writeArchive(data: Buffer): boolean {
    for (const { errored } of this.#files) if (errored) throw errored;
    this.bytes += data.length;
    this.#archive?.write(data);
    this.#hasher.write(data);
    return this.#hasCapacity;
  }

  writeManifest(data: Buffer): void {
    this.#manifestBytes += data.length;
    if (this.#manifestBytes > MANIFEST_LIMIT_BYTES)
      throw new PostgresError('clone-failed', 'the manifest is too large');
    this.#manifest.write(data);
  }

  onDrain(resume: () => void): void {
    this.#resume = resume;
  }

  /** Flushes all files and returns the digest of each file in the archives. */
  async end(): Promise<ReadonlyMap<string, FileDigest>> {
    this.#archive?.end();
    this.#manifest.end();
    const [digests] = await Promise.all([this.#hasher.end(), ...this.#closePromises]);
    return digests;
  }

  async abort(): Promise<void> {
    this.#hasher.abort();
    for (const file of this.#files) file.destroy();
    await Promise.allSettled(this.#closePromises);
  }

  get #hasCapacity(): boolean {
    return this.#archive?.writableNeedDrain !== true && !this.#hasher.isFull;
  }

  #resumeIfReady(): void {
    if (this.#hasCapacity) this.#resume();
  }

  #open(name: string): WriteStream {
    const file = createWriteStream(join(this.#directory, name), { mode: 0o600 });
    const closePromise = waitForClose(file);
    // end() rethrows a failure. Until then, this empty handler keeps Node.js from reporting an unhandled rejection.
    closePromise.catch(() => undefined);
    this.#files.push(file);
    this.#closePromises.push(closePromise);
    return file;
  }
}

function waitForClose(stream: WriteStream): Promise<void> {
  return new Promise((resolve, reject) => {
    stream.once('close', resolve);
    stream.once('error', reject);
  });
}
