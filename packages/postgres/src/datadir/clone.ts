// Creates a replica's data directory from a base backup of a running server (the source), as pg_basebackup does. The
// archives are unpacked as they arrive. The source verifies the checksums of the pages that it reads.

import { isAbsolute, join } from 'node:path';
import {
  type CopyProgress,
  type Lsn,
  PostgresError,
  type SourceConnectionSpec,
  type SourceServerAddress,
} from '@understudy/core/cluster';
import { COMPRESSION_SETTINGS } from '@understudy/core/import';
import { isLoopback } from '@understudy/core/routing';
import {
  assertRoomFor,
  isDiskFullError,
  makePrivateDirectory,
  markBufferFreeable,
  writeFileAtomically,
} from '@understudy/os';
import { mkdir, symlink } from '@understudy/os/fs';
import { type Extract, extract } from 'tar-stream';
import { type Connection, type ConnectionOptions, type Endpoint, withConnection } from '../client/connection.ts';
import { memberTlsFiles, REPLICATION_ROLE } from '../config/settings.ts';
import { adaptCopiedSettingsFiles, createMissingSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { validateSettings } from '../config/validate.ts';
import {
  type FileDigest,
  findManifestMismatches,
  MANIFEST_LIMIT_BYTES,
  parseManifest,
} from '../formats/backup-manifest.ts';
import { findWrongCopyIn } from '../instance/database-copies.ts';
import { sourceServerEndpoint } from '../instance/standby-source.ts';
import { allocateTablespaceDirectory, type Tablespace } from '../instance/tablespaces.ts';
import type { TarEntryIterator } from './backup-entries.ts';
import { type BackupSink, streamBaseBackup } from './base-backup.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from './create.ts';
import { unpackArchive } from './unpack.ts';
import { BackupWalReceiver } from './wal-receiver.ts';
import { retainWal, type WalRetention } from './wal-retention.ts';

export interface CloneProgress extends CopyProgress {
  /** The end of the WAL that the copy has received. */
  readonly receivedLsn?: Lsn;
}

interface CloneOptions {
  /** The server to copy. The connection uses the replication role. */
  readonly source: SourceServerAddress;
  /** Set if the source belongs to another cluster, and this cluster is becoming a standby of that cluster. */
  readonly standbyOf?: SourceConnectionSpec;
  /** The system identifier that the source must have, in decimal. */
  readonly systemId: string;
  /** The physical slot to create on the source before the copy starts, so that later WAL is retained. Null for none. */
  readonly slotName: string | null;
  readonly onProgress?: (progress: CloneProgress) => void;
  readonly signal?: AbortSignal;
}

export interface CloneResult {
  readonly bytes: number;
  readonly files: number;
}

/**
 * Copies a running primary or replica into this member, whose data directory must not exist. The data is written to a
 * staging directory, synced, and only then renamed into place, so a partial copy is never mistaken for a member. The
 * result can only start as a replica. Nothing is left behind on abort or error.
 *
 * @throws `data-directory-foreign` (the directory exists), `system-identifier-mismatch`, `data-directory-version`,
 *   `clone-unverified`, `clone-aborted`, `clone-failed`, `disk-full`, and the errors of withConnection.
 */
export async function cloneServer(spec: ServerSpec, options: CloneOptions): Promise<CloneResult> {
  const { account } = spec;
  const populate = async (staging: string): Promise<CloneResult> => {
    await makePrivateDirectory(account, staging);
    const source = cloneSourceEndpoint(spec, options);
    await assertCanCopy(spec, source, options);
    const retention = await retainWal(source, options.slotName, options.signal);
    const result = await receiveBaseBackup(spec, source, { ...options, retention }, staging).finally(retention.close);
    if (options.standbyOf) await adaptCopiedSettingsFiles(spec, staging);
    else await createMissingSettingsFiles(spec, staging);
    await writeFileAtomically(account, join(staging, 'standby.signal'), '');
    await writeIsolatedServerSettings(spec, staging);
    return result;
  };
  return await createDataDirectoryAtomically(spec, populate, options.signal).catch((error: unknown) => {
    throw toCloneError(error, options.signal);
  });
}

/** Converts any error of a copy into a PostgresError with a suitable code. */
export function toCloneError(error: unknown, signal: AbortSignal | undefined): unknown {
  if (signal?.aborted) return new PostgresError('clone-aborted', 'the clone was aborted', { cause: error });
  if (isDiskFullError(error))
    return new PostgresError('disk-full', 'the disk is too small for the clone', { cause: error });
  if (error instanceof PostgresError) return error;
  return new PostgresError(
    'clone-failed',
    `the clone failed: ${error instanceof Error ? error.message : String(error)}`,
    { cause: error },
  );
}

function cloneSourceEndpoint(spec: ServerSpec, { source, standbyOf }: CloneOptions): Endpoint {
  if (standbyOf) return sourceServerEndpoint(spec, standbyOf, source);
  return {
    ...source,
    user: REPLICATION_ROLE,
    password: spec.credentials.replication,
    tls: memberTlsFiles(spec.settings),
  };
}

const connectionOptions = (signal: AbortSignal | undefined): ConnectionOptions => ({
  timeoutMs: null,
  applicationName: 'understudy_clone',
  signal,
});

interface BaseBackupOptions extends Pick<CloneOptions, 'onProgress' | 'signal'> {
  readonly retention: WalRetention;
  /** Lets the backup wait this long for a lost link. PostgreSQL cannot resume a backup whose connection has ended. */
  readonly maxInterruptionMs?: number;
}

/**
 * Unpacks a base backup of a running server into an empty directory, with the WAL that is written meanwhile. Throws
 * the same errors as cloneServer.
 */
export async function receiveBaseBackup(
  spec: ServerSpec,
  source: Endpoint,
  { retention, onProgress, signal, maxInterruptionMs = 0 }: BaseBackupOptions,
  directory: string,
): Promise<CloneResult> {
  return await withConnection(source, connectionOptions(signal), async connection => {
    const [[row] = []] = await connection.query(
      `SELECT catalog_version_no, bytes_per_wal_segment, pg_catalog.inet_client_port() AS client_port
        FROM pg_catalog.pg_control_system(), pg_catalog.pg_control_init()`,
    );
    if (maxInterruptionMs > 0) {
      connection.socket.setKeepAlive(true, maxInterruptionMs);
      await connection.query(`SET tcp_user_timeout = 0; SET tcp_keepalives_idle = ${maxInterruptionMs / 1000}`);
    }
    const { major } = spec.provider.version;
    const tablespaces = await queryTablespaceOids(connection);
    // Digests show damage in transit. TLS shows that too, and a connection within the machine has none. A loopback
    // address may lead to a tunnel, but then the source sees another port.
    const isLocal = isLoopback(source.host) && Number(row?.['client_port']) === connection.socket.localPort;
    const needsManifest = connection.stream === connection.socket && !isLocal;
    const sink = new UnpackingSink(directory, spec, `PG_${major}_${row?.['catalog_version_no']}`, needsManifest);
    const wal = new BackupWalReceiver({
      source,
      retention,
      maxInterruptionMs,
      account: spec.account,
      walDirectory: join(directory, 'pg_wal'),
      segmentBytes: Number(row?.['bytes_per_wal_segment']),
    });
    // The first task that fails stops the others.
    const failure = new AbortController();
    const fail = (error: unknown): void => {
      failure.abort(error);
      sink.destroy();
      connection.socket.destroy();
    };
    const tasks: Promise<unknown>[] = [sink.unpacked.catch(fail)];
    const range = await streamBaseBackup(connection, major, sink, {
      onStart: (start, bytes) => {
        tasks.push(assertRoomFor(directory, bytes).catch(fail));
        tasks.push(wal.run(start, AbortSignal.any([failure.signal, ...(signal ? [signal] : [])])).catch(fail));
      },
      onProgress: progress => onProgress?.({ ...progress, receivedLsn: wal.receivedLsn }),
    }).then(result => {
      sink.end();
      wal.stopAt(result.endLsn);
      return result;
    }, fail);
    await Promise.all(tasks);
    failure.signal.throwIfAborted();
    if ((await queryTablespaceOids(connection)).some(oid => !tablespaces.includes(oid))) throw newTablespaceError();
    const copy = range?.haveDatabasesChanged && (await findWrongCopyIn(directory, range.startLsn, range.endLsn, major));
    if (copy) throw new PostgresError('clone-unverified', `the backup must be taken again, because ${copy}`);
    return await sink.unpacked;
  });
}

async function queryTablespaceOids(connection: Connection): Promise<readonly unknown[]> {
  const [rows = []] = await connection.query('SELECT oid FROM pg_catalog.pg_tablespace');
  return rows.map(({ oid }) => oid);
}

/**
 * A copy would replay CREATE TABLESPACE with the source's path. On the same machine it would then overwrite the
 * source's files, and on another machine the directory may be missing.
 */
const newTablespaceError = (): PostgresError =>
  new PostgresError('clone-unverified', 'the backup must be taken again, because a tablespace was created meanwhile');

/**
 * Checks that this member's programs can run a copy of the source, and that the source has `systemId` unless that is
 * null. Throws `system-identifier-mismatch`, `data-directory-version`, `clone-failed` and connection errors.
 */
export async function assertCanCopy(
  spec: ServerSpec,
  source: Endpoint,
  { systemId, signal }: { readonly systemId: string | null; readonly signal?: AbortSignal },
): Promise<void> {
  await withConnection(source, connectionOptions(signal), async connection => {
    const [system] = await connection.query('IDENTIFY_SYSTEM');
    const [version] = await connection.query("SELECT pg_catalog.current_setting('server_version_num') AS version");
    const sourceSystemId = system?.[0]?.['systemid'];
    if (systemId !== null && sourceSystemId !== systemId) {
      throw new PostgresError(
        'system-identifier-mismatch',
        `the source belongs to another cluster: its system identifier is ${sourceSystemId}, not ${systemId}`,
      );
    }
    const major = Math.floor(Number(version?.[0]?.['version']) / 10_000);
    if (major !== spec.provider.version.major) {
      throw new PostgresError(
        'data-directory-version',
        `the source is PostgreSQL ${major}, the binaries here are PostgreSQL ${spec.provider.version.text}`,
      );
    }
    const names = COMPRESSION_SETTINGS.map(name => `'${name}'`).join(', ');
    const [rows] = await connection.query(`SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN (${names})`);
    const compressionSettings = Object.fromEntries((rows ?? []).map(row => [row['name'] ?? '', row['setting'] ?? '']));
    const problem = await validateSettings(spec.provider, spec.account, compressionSettings);
    if (problem !== null) {
      throw new PostgresError(
        'clone-failed',
        `the programs in ${spec.provider.binDirectory} were built without the compression method that the source uses: ${problem}`,
      );
    }
  });
}

/** The amount of data that may wait for the disk before the stream is paused. */
const ARCHIVE_BUFFER_BYTES = 4 * 1024 * 1024;

/** Unpacks the archives of a base backup into files, and keeps the manifest in memory. */
class UnpackingSink implements BackupSink {
  readonly needsManifest: boolean;
  /** Resolves when everything has been written and matches the manifest. */
  readonly unpacked: Promise<CloneResult>;
  readonly #directory: string;
  readonly #spec: ServerSpec;
  /** The name of the version-specific subdirectory of a tablespace, `PG_<major>_<catalog version>`. */
  readonly #versionDirectory: string;
  #archive: Extract | null = null;
  /** The number of files in each archive, in order of arrival. */
  readonly #fileCounts: Promise<number>[] = [];
  readonly #digests = new Map<string, FileDigest>();
  readonly #tablespacePaths = new Map<string, string>();
  #resolvers: { readonly resolve: (result: CloneResult) => void; readonly reject: (error: unknown) => void } | null =
    null;
  #resumeStream: () => void = () => undefined;
  readonly #manifest: Buffer[] = [];
  #manifestBytes = 0;
  #bytesDone = 0;

  constructor(directory: string, spec: ServerSpec, versionDirectory: string, needsManifest: boolean) {
    this.needsManifest = needsManifest;
    this.#directory = directory;
    this.#spec = spec;
    this.#versionDirectory = versionDirectory;
    this.unpacked = new Promise((resolve, reject) => {
      this.#resolvers = { resolve, reject };
    });
  }

  beginArchive(tablespace: Tablespace | null): void {
    this.#archive?.end(null);
    const archive = extract({ highWaterMark: ARCHIVE_BUFFER_BYTES });
    archive.on('drain', () => this.#resumeStream());
    // The loop that reads the archive's entries gets the same error and handles it.
    archive.on('error', () => undefined);
    this.#archive = archive;
    const entries = archive[Symbol.asyncIterator]();
    const unpacked =
      tablespace === null
        ? this.#unpackDataDirectory(entries, [...this.#fileCounts])
        : this.#unpackTablespace(entries, tablespace);
    this.#fileCounts.push(unpacked);
    unpacked.catch((error: unknown) => this.#resolvers?.reject(error));
  }

  writeArchive(data: Buffer): boolean {
    if (this.#archive === null) throw new PostgresError('clone-failed', 'the source sent data without a name');
    this.#bytesDone += data.length;
    return this.#archive.write(markBufferFreeable(data));
  }

  writeManifest(data: Buffer): void {
    this.#manifestBytes += data.length;
    if (this.#manifestBytes > MANIFEST_LIMIT_BYTES)
      throw new PostgresError('clone-failed', `the manifest is larger than ${MANIFEST_LIMIT_BYTES} bytes`);
    this.#manifest.push(data);
  }

  onDrain(resume: () => void): void {
    this.#resumeStream = resume;
  }

  end(): void {
    this.#archive?.end(null);
    this.#finish().then(
      result => this.#resolvers?.resolve(result),
      (error: unknown) => this.#resolvers?.reject(error),
    );
  }

  destroy(): void {
    const error = new Error('the backup was interrupted');
    this.#archive?.destroy(error);
    this.#resolvers?.reject(error);
  }

  /**
   * Unpacks the main data directory. Waits for the tablespaces first, because the links in pg_tblspc must point to the
   * tablespaces' final locations.
   */
  async #unpackDataDirectory(
    entries: TarEntryIterator,
    tablespacesUnpacked: readonly Promise<unknown>[],
  ): Promise<number> {
    await Promise.all(tablespacesUnpacked);
    return await unpackArchive(entries, this.#directory, this.#spec.account, this.#recordDigests(''), async oid => {
      const target = this.#tablespacePaths.get(oid);
      if (target === undefined) throw newTablespaceError();
      await mkdir(join(this.#directory, 'pg_tblspc'), { recursive: true, mode: 0o700 });
      await symlink(target, join(this.#directory, 'pg_tblspc', oid));
    });
  }

  async #unpackTablespace(entries: TarEntryIterator, tablespace: Tablespace): Promise<number> {
    const { account, paths } = this.#spec;
    const { oid, location } = tablespace;
    const tablespaceDirectory = isAbsolute(location)
      ? await allocateTablespaceDirectory(account, paths, tablespace, this.#versionDirectory)
      : join(this.#directory, location);
    this.#tablespacePaths.set(oid, tablespaceDirectory);
    return await unpackArchive(entries, tablespaceDirectory, account, this.#recordDigests(`pg_tblspc/${oid}/`));
  }

  #recordDigests(prefix: string): ((path: string, digest: FileDigest) => void) | null {
    return this.needsManifest ? (path, digest) => this.#digests.set(prefix + path, digest) : null;
  }

  async #finish(): Promise<CloneResult> {
    const files = (await Promise.all(this.#fileCounts)).reduce((sum, count) => sum + count, 0);
    const mismatches = this.needsManifest ? this.#compareWithManifest() : [];
    if (mismatches.length > 0)
      throw new PostgresError('clone-unverified', 'the copy does not match its manifest', {
        detail: mismatches.join('\n'),
      });
    return { bytes: this.#bytesDone, files };
  }

  #compareWithManifest(): readonly string[] {
    try {
      return findManifestMismatches(parseManifest(Buffer.concat(this.#manifest)), this.#digests);
    } catch (error) {
      return [error instanceof Error ? error.message : String(error)];
    }
  }
}
