// Creates a replica's data directory from a base backup of a running server (the source), as pg_basebackup does. The
// archives are unpacked as they arrive, and verified against the manifest.

import { isAbsolute, join } from 'node:path';
import { COMPRESSION_SETTINGS } from '@understudy/core/adoption';
import type { SourceConnectionSpec, SourceServerAddress } from '@understudy/core/cluster';
import { type Extract, extract } from 'tar-stream';
import { type Connection, type Endpoint, withConnection } from '../client/connection.ts';
import { memberTlsFiles, REPLICATION_ROLE } from '../config/settings.ts';
import { adaptCopiedSettingsFiles, createMissingSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { validateCompressionSupport } from '../config/validate.ts';
import {
  type FileDigest,
  findManifestMismatches,
  MANIFEST_LIMIT_BYTES,
  parseManifest,
} from '../formats/backup-manifest.ts';
import { ensureSlot } from '../instance/slots.ts';
import { sourceServerEndpoint } from '../instance/standby-source.ts';
import { allocateTablespaceDirectory, type Tablespace } from '../instance/tablespaces.ts';
import { markBufferFreeable } from '../os/buffer-release.ts';
import { errnoOf, PostgresError } from '../os/errors.ts';
import { makePrivateDirectory, writeFileAtomically } from '../os/files.ts';
import { type BackupSink, streamBaseBackup } from './base-backup.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from './create.ts';
import { type TarEntryIterator, unpackArchive } from './unpack.ts';

export interface CloneProgress {
  readonly bytesDone: number;
  /**
   * The source's estimate of the total size, or null until it is known. The estimate excludes WAL, so `bytesDone` may
   * end up higher.
   */
  readonly bytesTotal: number | null;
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
 * staging directory, verified against the manifest's SHA-256 sums, synced, and only then renamed into place, so a
 * partial copy is never mistaken for a member. The result can only start as a replica. Nothing is left behind on abort
 * or error.
 *
 * @throws `data-directory-foreign` (the directory exists), `system-identifier-mismatch`, `data-directory-version`,
 *   `clone-unverified`, `clone-aborted`, `clone-failed`, `disk-full`, and the errors of withConnection.
 */
export async function cloneServer(spec: ServerSpec, options: CloneOptions): Promise<CloneResult> {
  const { account, paths, settings } = spec;
  const populate = async (staging: string): Promise<CloneResult> => {
    await makePrivateDirectory(account, staging);
    const result = await receiveBaseBackup(spec, cloneSourceEndpoint(spec, options), options, staging);
    const replicationAuth = settings.tlsDirectory === null ? 'password' : 'certificate';
    if (options.standbyOf) await adaptCopiedSettingsFiles(account, staging, replicationAuth);
    else if (paths.configFile === null) await createMissingSettingsFiles(account, staging, replicationAuth);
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
  if (errnoOf(error) === 'ENOSPC' || errnoOf(error) === 'EDQUOT')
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

/** The part of {@link CloneOptions} that is needed to receive the data. */
type ReceiveOptions = Pick<CloneOptions, 'slotName' | 'onProgress' | 'signal'> & {
  /** The system identifier that the source must have, or null to accept any cluster. */
  readonly systemId: string | null;
};

/**
 * Unpacks a base backup of a running server into an empty directory, and verifies it against its manifest. Throws the
 * same errors as cloneServer.
 */
export async function receiveBaseBackup(
  spec: ServerSpec,
  endpoint: Endpoint,
  options: ReceiveOptions,
  directory: string,
): Promise<CloneResult> {
  const connectionOptions = {
    timeoutMs: null,
    applicationName: 'understudy_clone',
    ...(options.signal ? { signal: options.signal } : {}),
  };
  return await withConnection(endpoint, connectionOptions, async connection => {
    await assertSourceIsCompatible(connection, spec, options.systemId);
    if (options.slotName !== null) await ensureSlot(connection, options.slotName);
    const [row] =
      (await connection.query('SELECT catalog_version_no AS catalog FROM pg_catalog.pg_control_system()'))[0] ?? [];
    const { major } = spec.provider.version;
    const sink = new UnpackingSink(
      directory,
      spec,
      `PG_${major}_${row?.['catalog']}`,
      options.onProgress ?? (() => undefined),
    );
    return await streamAndUnpack(connection, sink, major);
  });
}

/**
 * Streams and unpacks concurrently. If either task fails, the other is stopped. Both tasks have finished by the time
 * this function returns or throws.
 */
async function streamAndUnpack(connection: Connection, sink: UnpackingSink, major: number): Promise<CloneResult> {
  const failures: unknown[] = [];
  const streamed = streamBaseBackup(connection, major, sink).then(
    () => sink.end(),
    (error: unknown) => {
      failures.push(error);
      sink.destroy();
    },
  );
  const unpacked = sink.unpacked.catch((error: unknown) => {
    failures.push(error);
    connection.socket.destroy();
    return null;
  });
  const [, result] = await Promise.all([streamed, unpacked]);
  if (failures.length > 0 || result === null) throw failures[0];
  return result;
}

async function assertSourceIsCompatible(
  connection: Connection,
  spec: ServerSpec,
  systemId: string | null,
): Promise<void> {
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
  const problem = await validateCompressionSupport(spec.provider, spec.account, compressionSettings);
  if (problem !== null) {
    throw new PostgresError(
      'clone-failed',
      `the programs in ${spec.provider.binDirectory} were built without the compression method that the source uses: ${problem}`,
    );
  }
}

/** The amount of data that may wait for the disk before the stream is paused. */
const ARCHIVE_BUFFER_BYTES = 4 * 1024 * 1024;
/** Progress is reported at most once per this many bytes. */
const PROGRESS_STEP_BYTES = 1024 * 1024;

/** Unpacks the archives of a base backup into files, and keeps the manifest in memory. */
class UnpackingSink implements BackupSink {
  /** Resolves when everything has been written and matches the manifest. */
  readonly unpacked: Promise<CloneResult>;
  readonly #directory: string;
  readonly #spec: ServerSpec;
  /** The name of the version-specific subdirectory of a tablespace, `PG_<major>_<catalog version>`. */
  readonly #versionDirectory: string;
  #archive: Extract | null = null;
  /** The file digests of each archive, in order of arrival. */
  readonly #archiveDigests: Promise<ReadonlyMap<string, FileDigest>>[] = [];
  readonly #tablespacePaths = new Map<string, string>();
  #resolvers: { readonly resolve: (result: CloneResult) => void; readonly reject: (error: unknown) => void } | null =
    null;
  #resumeStream: () => void = () => undefined;
  readonly #manifest: Buffer[] = [];
  readonly #onProgress: (progress: CloneProgress) => void;
  #manifestBytes = 0;
  #bytesDone = 0;
  #bytesReported = 0;
  #bytesTotal: number | null = null;

  constructor(
    directory: string,
    spec: ServerSpec,
    versionDirectory: string,
    onProgress: (progress: CloneProgress) => void,
  ) {
    this.#directory = directory;
    this.#spec = spec;
    this.#versionDirectory = versionDirectory;
    this.#onProgress = onProgress;
    this.unpacked = new Promise((resolve, reject) => {
      this.#resolvers = { resolve, reject };
    });
  }

  begin(bytesTotal: number): void {
    this.#bytesTotal = bytesTotal;
    this.#onProgress({ bytesDone: 0, bytesTotal });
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
        ? this.#unpackDataDirectory(entries, [...this.#archiveDigests])
        : this.#unpackTablespace(entries, tablespace);
    this.#archiveDigests.push(unpacked);
    unpacked.catch((error: unknown) => this.#resolvers?.reject(error));
  }

  writeArchive(data: Buffer): boolean {
    if (this.#archive === null) throw new PostgresError('clone-failed', 'the source sent data without a name');
    this.#bytesDone += data.length;
    if (this.#bytesDone - this.#bytesReported >= PROGRESS_STEP_BYTES) {
      this.#bytesReported = this.#bytesDone;
      this.#onProgress({ bytesDone: this.#bytesDone, bytesTotal: this.#bytesTotal });
    }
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
  ): Promise<ReadonlyMap<string, FileDigest>> {
    await Promise.all(tablespacesUnpacked);
    return await unpackArchive(entries, this.#directory, this.#spec.account, this.#tablespacePaths);
  }

  async #unpackTablespace(entries: TarEntryIterator, tablespace: Tablespace): Promise<ReadonlyMap<string, FileDigest>> {
    const { account, paths } = this.#spec;
    const { oid, location } = tablespace;
    const tablespaceDirectory = isAbsolute(location)
      ? await allocateTablespaceDirectory(account, paths, tablespace, this.#versionDirectory)
      : join(this.#directory, location);
    this.#tablespacePaths.set(oid, tablespaceDirectory);
    const digests = await unpackArchive(entries, tablespaceDirectory, account);
    return new Map([...digests].map(([path, digest]) => [`pg_tblspc/${oid}/${path}`, digest]));
  }

  async #finish(): Promise<CloneResult> {
    const received = new Map((await Promise.all(this.#archiveDigests)).flatMap(digests => [...digests]));
    const mismatches = this.#compareWithManifest(received);
    if (mismatches.length > 0)
      throw new PostgresError('clone-unverified', 'the copy does not match its manifest', {
        detail: mismatches.join('\n'),
      });
    this.#onProgress({ bytesDone: this.#bytesDone, bytesTotal: this.#bytesTotal });
    return { bytes: this.#bytesDone, files: received.size };
  }

  #compareWithManifest(received: Parameters<typeof findManifestMismatches>[1]): readonly string[] {
    try {
      return findManifestMismatches(parseManifest(Buffer.concat(this.#manifest)), received);
    } catch (error) {
      return [error instanceof Error ? error.message : String(error)];
    }
  }
}
