import { isAbsolute, join } from 'node:path';
import type { SourceAddress, SourceSpec } from '@understudy/core/cluster';
import { type Extract, extract } from 'tar-stream';
import { type FileDigest, findMismatches, MANIFEST_LIMIT_BYTES, parseManifest } from './backup-manifest.ts';
import { type BackupSink, streamBaseBackup } from './base-backup.ts';
import { type Connection, type Endpoint, withConnection } from './connection.ts';
import { errnoOf, PostgresError } from './errors.ts';
import { makePrivateDirectory, writeFileAtomically } from './files.ts';
import { makeDataDirectory, writeIsolatedSettings } from './new-data-directory.ts';
import type { ServerSpec } from './replication.ts';
import { REPLICATION_ROLE, tlsOfMember } from './settings.ts';
import { adoptSettingsFiles, completeSettingsFiles } from './settings-files.ts';
import { COMPRESSION_SETTINGS, refusalOfBuild } from './settings-check.ts';
import { sourceEndpoint } from './source.ts';
import { ensureSlot } from './slots.ts';
import { disposable } from './spent-memory.ts';
import { placeFor, type Tablespace } from './tablespaces.ts';
import { type Entries, unpackArchive } from './unpack.ts';

export interface CloneProgress {
  readonly bytesDone: number;
  /** The source's estimate, WAL not included: bytesDone may end above it. Null before it is known. */
  readonly bytesTotal: number | null;
}

interface CloneOptions {
  /** The server to copy; connected to as the replication role. */
  readonly source: SourceAddress;
  /** Where that is a server of another cluster, which this one becomes a standby of. */
  readonly standbyOf?: SourceSpec;
  /** The cluster that the source must belong to, in decimal. */
  readonly systemId: string;
  /** Physical slot to make on the source before the copy begins, so that the WAL after it stays; null for none. */
  readonly slotName: string | null;
  readonly onProgress?: (progress: CloneProgress) => void;
  readonly signal?: AbortSignal;
}

export interface CloneResult {
  readonly bytes: number;
  readonly files: number;
}

/**
 * Copies a running server (primary or replica) into this member, whose data directory must not exist. Everything is written to a side
 * directory, checked against the manifest's SHA-256 sums, synced and only then renamed into place: a half copy is never
 * taken for a member. The result starts as a replica only. An abort or an error leaves nothing.
 * Throws `data-directory-foreign` (something is there), `system-identifier-mismatch`, `data-directory-version`,  * `clone-unverified`, `clone-aborted`, `clone-failed`, `disk-full`, and the errors of withConnection.
 */
export async function clone(spec: ServerSpec, options: CloneOptions): Promise<CloneResult> {
  const { account, paths, settings } = spec;
  const fill = async (side: string): Promise<CloneResult> => {
    await makePrivateDirectory(account, side);
    const result = await receiveCopy(spec, endpointOf(spec, options), options, side);
    const streaming = settings.tlsDirectory === null ? 'password' : 'certificate';
    if (options.standbyOf) await adoptSettingsFiles(account, side, streaming);
    else if (paths.configFile === null) await completeSettingsFiles(account, side, streaming);
    await writeFileAtomically(account, join(side, 'standby.signal'), '');
    await writeIsolatedSettings(spec, side);
    return result;
  };
  return await makeDataDirectory(spec, fill, options.signal).catch((error: unknown) => {
    throw explain(error, options.signal);
  });
}

/** What went wrong with a copy, in the words of this adapter. */
export function explain(error: unknown, signal: AbortSignal | undefined): unknown {
  if (signal?.aborted) return new PostgresError('clone-aborted', 'the clone was aborted', { cause: error });
  if (errnoOf(error) === 'ENOSPC' || errnoOf(error) === 'EDQUOT')
    return new PostgresError('disk-full', 'the disk is too small for the clone', { cause: error });
  if (error instanceof PostgresError) return error;
  return new PostgresError('clone-failed', `the clone failed: ${error instanceof Error ? error.message : String(error)}`, { cause: error });
}

function endpointOf(spec: ServerSpec, { source, standbyOf }: CloneOptions): Endpoint {
  if (standbyOf) return sourceEndpoint(spec, standbyOf, source);
  return { ...source, user: REPLICATION_ROLE, password: spec.credentials.replication, tls: tlsOfMember(spec.settings) };
}

/** Whose copy it is; see {@link CloneOptions}. */
type ReceiveOptions = Pick<CloneOptions, 'slotName' | 'onProgress' | 'signal'> & {
  /** Null: whichever it is. */
  readonly systemId: string | null;
};

/** Writes a copy of a running server's data directory, checked against its manifest, into an empty directory. Throws as clone does. */
export async function receiveCopy(spec: ServerSpec, endpoint: Endpoint, options: ReceiveOptions, directory: string): Promise<CloneResult> {
  const connectionOptions = {
    deadlineMs: null,
    applicationName: 'understudy_clone',
    ...(options.signal ? { signal: options.signal } : {}),
  };
  return await withConnection(endpoint, connectionOptions, async connection => {
    await checkSource(connection, spec, options.systemId);
    if (options.slotName !== null) await ensureSlot(connection, options.slotName);
    const [row] = (await connection.query('SELECT catalog_version_no AS catalog FROM pg_catalog.pg_control_system()'))[0] ?? [];
    const { major } = spec.provider.version;
    const receiver = new Receiver(directory, spec, `PG_${major}_${row?.['catalog']}`, options.onProgress ?? (() => undefined));
    return await transfer(connection, receiver, major);
  });
}

/** Stream and files go on side by side; the first that fails ends the other, and nothing is left running when this settles. */
async function transfer(connection: Connection, receiver: Receiver, major: number): Promise<CloneResult> {
  const failures: unknown[] = [];
  const streamed = streamBaseBackup(connection, major, receiver).then(
    () => receiver.end(),
    (error: unknown) => {
      failures.push(error);
      receiver.destroy();
    },
  );
  const unpacked = receiver.unpacked.catch((error: unknown) => {
    failures.push(error);
    connection.socket.destroy();
    return null;
  });
  const [, result] = await Promise.all([streamed, unpacked]);
  if (failures.length > 0 || result === null) throw failures[0];
  return result;
}

async function checkSource(connection: Connection, spec: ServerSpec, systemId: string | null): Promise<void> {
  const [system] = await connection.query('IDENTIFY_SYSTEM');
  const [version] = await connection.query("SELECT pg_catalog.current_setting('server_version_num') AS version");
  const found = system?.[0]?.['systemid'];
  if (systemId !== null && found !== systemId) {
    throw new PostgresError(
      'system-identifier-mismatch',
      `the source belongs to another cluster: its system identifier is ${found}, not ${systemId}`,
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
  const used = Object.fromEntries((rows ?? []).map(row => [row['name'] ?? '', row['setting'] ?? '']));
  const refusal = await refusalOfBuild(spec.provider, spec.account, used);
  if (refusal !== null) {
    throw new PostgresError(
      'clone-failed',
      `the programs in ${spec.provider.binDirectory} were built without the compression method that the source uses: ${refusal}`,
    );
  }
}

/** What may wait for the disk before the sender is held back. */
const ARCHIVE_BUFFER_BYTES = 4 * 1024 * 1024;
/** Progress is told at most this often, in bytes. */
const PROGRESS_STEP_BYTES = 1024 * 1024;

/** Where a backup flows to: the archive into files, the manifest into memory. */
class Receiver implements BackupSink {
  /** Settles when everything is written and agrees with the manifest. */
  readonly unpacked: Promise<CloneResult>;
  readonly #directory: string;
  readonly #spec: ServerSpec;
  /** Name of the directory in which a tablespace has the files of this release. */
  readonly #version: string;
  #archive: Extract | null = null;
  /** One archive after the other, each with what it held. */
  readonly #archives: Promise<ReadonlyMap<string, FileDigest>>[] = [];
  readonly #places = new Map<string, string>();
  #settle: { readonly resolve: (result: CloneResult) => void; readonly reject: (error: unknown) => void } | null = null;
  #resume: () => void = () => undefined;
  readonly #manifest: Buffer[] = [];
  readonly #onProgress: (progress: CloneProgress) => void;
  #manifestBytes = 0;
  #bytesDone = 0;
  #bytesTold = 0;
  #bytesTotal: number | null = null;

  constructor(directory: string, spec: ServerSpec, version: string, onProgress: (progress: CloneProgress) => void) {
    this.#directory = directory;
    this.#spec = spec;
    this.#version = version;
    this.#onProgress = onProgress;
    this.unpacked = new Promise((resolve, reject) => {
      this.#settle = { resolve, reject };
    });
  }

  begin(bytesTotal: number): void {
    this.#bytesTotal = bytesTotal;
    this.#onProgress({ bytesDone: 0, bytesTotal });
  }

  beginArchive(tablespace: Tablespace | null): void {
    this.#archive?.end(null);
    const archive = extract({ highWaterMark: ARCHIVE_BUFFER_BYTES });
    archive.on('drain', () => this.#resume());
    // Whoever reads from it is told, too.
    archive.on('error', () => undefined);
    this.#archive = archive;
    const entries = archive[Symbol.asyncIterator]();
    const unpacked = tablespace === null ? this.#unpackData(entries, [...this.#archives]) : this.#unpackTablespace(entries, tablespace);
    this.#archives.push(unpacked);
    unpacked.catch((error: unknown) => this.#settle?.reject(error));
  }

  writeArchive(data: Buffer): boolean {
    if (this.#archive === null) throw new PostgresError('clone-failed', 'the source sent data without a name');
    this.#bytesDone += data.length;
    if (this.#bytesDone - this.#bytesTold >= PROGRESS_STEP_BYTES) {
      this.#bytesTold = this.#bytesDone;
      this.#onProgress({ bytesDone: this.#bytesDone, bytesTotal: this.#bytesTotal });
    }
    return this.#archive.write(disposable(data));
  }

  writeManifest(data: Buffer): void {
    this.#manifestBytes += data.length;
    if (this.#manifestBytes > MANIFEST_LIMIT_BYTES)
      throw new PostgresError('clone-failed', `the manifest is larger than ${MANIFEST_LIMIT_BYTES} bytes`);
    this.#manifest.push(data);
  }

  onDrain(resume: () => void): void {
    this.#resume = resume;
  }

  end(): void {
    this.#archive?.end(null);
    this.#finish().then(
      result => this.#settle?.resolve(result),
      (error: unknown) => this.#settle?.reject(error),
    );
  }

  destroy(): void {
    const error = new Error('the backup was interrupted');
    this.#archive?.destroy(error);
    this.#settle?.reject(error);
  }

  /** The links to the tablespaces are made with the rest of the data directory: by then it is known where they went. */
  async #unpackData(entries: Entries, before: readonly Promise<unknown>[]): Promise<ReadonlyMap<string, FileDigest>> {
    await Promise.all(before);
    return await unpackArchive(entries, this.#directory, this.#spec.account, this.#places);
  }

  async #unpackTablespace(entries: Entries, tablespace: Tablespace): Promise<ReadonlyMap<string, FileDigest>> {
    const { account, paths } = this.#spec;
    const { oid, location } = tablespace;
    const place = isAbsolute(location) ? await placeFor(account, paths, tablespace, this.#version) : join(this.#directory, location);
    this.#places.set(oid, place);
    const digests = await unpackArchive(entries, place, account);
    return new Map([...digests].map(([path, digest]) => [`pg_tblspc/${oid}/${path}`, digest]));
  }

  async #finish(): Promise<CloneResult> {
    const received = new Map((await Promise.all(this.#archives)).flatMap(digests => [...digests]));
    const mismatches = this.#compare(received);
    if (mismatches.length > 0)
      throw new PostgresError('clone-unverified', 'the copy does not match its manifest', { detail: mismatches.join('\n') });
    this.#onProgress({ bytesDone: this.#bytesDone, bytesTotal: this.#bytesTotal });
    return { bytes: this.#bytesDone, files: received.size };
  }

  #compare(received: Parameters<typeof findMismatches>[1]): readonly string[] {
    try {
      return findMismatches(parseManifest(Buffer.concat(this.#manifest)), received);
    } catch (error) {
      return [error instanceof Error ? error.message : String(error)];
    }
  }
}
