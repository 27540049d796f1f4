// Periodic check for collation changes, which silently invalidate indexes on text.

import { createHash } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import type { MemberReport } from '@understudy/core/cluster';
import { queryPrepared } from '@understudy/postgres/client';
import {
  type BinariesRecord,
  describeCollationChange,
  isRecordOf,
  readBinariesRecord,
  writeBinariesRecord,
} from '@understudy/postgres/external';
import type { PostgresProvider } from '@understudy/postgres/install';
import {
  buildDatabasesQuery,
  type DatabaseCollations,
  describeCollationMismatches,
  hasChangedVersion,
  inspectCollations,
  type PostgresServer,
  toUsedCollations,
} from '@understudy/postgres/instance';
import type { InstalledBinaries } from '../state/installed-binaries.ts';
import { runEach } from './failing-steps.ts';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 10_000;
/** Each look into a database costs a connection, so one whose collations cannot differ gets it only this often. */
const REVISIT_INTERVAL_MS = 300_000;
const QUERY_TIMEOUT_MS = 5000;

/**
 * Detects that the local server sorts text differently from the one on which the indexes were built, or that the
 * installed binaries would. Records the collations in use for the check before a start.
 */
export class CollationCheck {
  readonly #server: PostgresServer;
  readonly #binaries: Pick<InstalledBinaries, 'provider'>;
  readonly #now: () => number;
  readonly #task: PeriodicTask;
  /** By the database's row in pg_database. */
  #databases = new Map<string, DatabaseCollations & { readonly atMs: number }>();
  /** The postmaster and the binaries for which the last check was started. */
  #attempt: { readonly pid: number | null; readonly provider: PostgresProvider } | null = null;
  #running: { readonly pid: number | null; readonly record: BinariesRecord; readonly digest: string | null } | null =
    null;
  #installed: {
    readonly record: BinariesRecord;
    readonly provider: PostgresProvider;
    readonly change: string | null;
  } | null = null;
  #written: BinariesRecord | null = null;
  /** The record from before the agent started. */
  #earlier: BinariesRecord | null = null;

  constructor(server: PostgresServer, binaries: Pick<InstalledBinaries, 'provider'>, now: () => number) {
    this.#server = server;
    this.#binaries = binaries;
    this.#now = now;
    this.#task = new PeriodicTask(INTERVAL_MS, now);
    // Replicas are compared with the primary's C library even while its server is down.
    readBinariesRecord(server.spec.paths.memberDirectory).then(
      ([record = null]) => (this.#earlier = record),
      () => undefined,
    );
  }

  get reportFields(): Pick<MemberReport, 'changedCollations' | 'installedCollationChange' | 'libcVersion'> {
    const [running, installed] = [this.#running, this.#installed];
    const libcVersion = (running?.record ?? this.#earlier)?.collations.find(
      ({ provider, recordedVersion, actualVersion }) => provider === 'libc' && !recordedVersion && actualVersion,
    )?.actualVersion;
    const libc = libcVersion ? { libcVersion } : {};
    // The result for a stopped server is kept, so that an election can compare its replicas with it.
    if (running === null || running.pid !== (this.#server.pid ?? running.pid))
      return { ...libc, changedCollations: null, installedCollationChange: null };
    const isProbed = installed?.record === running.record && installed.provider === this.#binaries.provider;
    return {
      ...libc,
      ...(running.digest !== null && { changedCollations: running.digest }),
      ...(!isProbed || installed.change !== null
        ? { installedCollationChange: isProbed ? installed.change : null }
        : {}),
    };
  }

  /**
   * Checks the running server and the installed binaries, at once if either is new. Calls `onResult` with a description
   * of the changed collations, or null. Resolves to undefined if the check was not due, and rejects if it has missed a
   * database.
   */
  async runIfDue(onResult: (problem: string | null) => void): Promise<null | undefined> {
    const [{ pid }, { provider }] = [this.#server, this.#binaries];
    if (this.#attempt?.pid !== pid || this.#attempt.provider !== provider) this.#task.markDue();
    return await this.#task.runIfDue(() => {
      if (this.#attempt?.pid !== pid) this.#databases.clear();
      const maxAgeMs = this.#attempt?.provider === provider ? REVISIT_INTERVAL_MS : 0;
      this.#attempt = { pid, provider };
      return this.#check(maxAgeMs, onResult).finally(() => this.#probe(provider));
    });
  }

  async #probe(provider: PostgresProvider): Promise<void> {
    const record = this.#running?.record;
    if (record === undefined || (this.#installed?.record === record && this.#installed.provider === provider)) return;
    const { spec } = this.#server;
    // Another build may have the same directory and version. After a restart of the agent, only the record can tell.
    const isRunning = provider === spec.provider && (await isRecordOf(record, provider));
    const change = isRunning ? null : await describeCollationChange({ provider, account: spec.account }, [record]);
    this.#installed = { record, provider, change };
  }

  /** Brings the record up to date, because the next start may have other binaries. Never rejects. */
  async runBeforeShutdown(): Promise<void> {
    await this.#check(0, () => undefined).catch(() => undefined);
  }

  async #check(maxAgeMs: number, onResult: (problem: string | null) => void): Promise<null> {
    const { endpoint, spec, pid } = this.#server;
    const sql = `SELECT *, current_setting('server_version_num') AS version,
        (SELECT setting FROM pg_config WHERE name = 'BINDIR') AS bin_directory
      FROM (${buildDatabasesQuery(spec.provider.version.major)}) d WHERE is_open`;
    const [rows = []] = await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
      queryPrepared(connection, sql),
    );
    const previous = this.#databases;
    const databases: typeof previous = new Map();
    try {
      return await runEach(rows, async row => {
        const key = JSON.stringify(row);
        const known = previous.get(key);
        // If the inspection fails, the row still shows the default collation.
        databases.set(key, known ?? { collations: toUsedCollations(row, []), mayDiffer: true, atMs: Number.NaN });
        if (known && !known.mayDiffer && this.#now() - known.atMs < maxAgeMs) return;
        databases.set(key, { ...(await inspectCollations(endpoint, row, QUERY_TIMEOUT_MS)), atMs: this.#now() });
      });
    } finally {
      this.#databases = databases;
      const collations = [...databases.values()].flatMap(database => database.collations);
      onResult(describeCollationMismatches(collations));
      const found = {
        binDirectory: rows[0]?.['bin_directory'] ?? '',
        version: Number(rows[0]?.['version']),
        collations,
      };
      const record = isDeepStrictEqual(found, this.#running?.record) ? this.#running!.record : found;
      const changed = collations.filter(hasChangedVersion).map(each => [each.database, each.name, each.actualVersion]);
      const digest =
        changed.length === 0 ? null : createHash('sha256').update(JSON.stringify(changed)).digest('base64url');
      const inspected = [...databases.values()].filter(({ atMs }) => !Number.isNaN(atMs));
      const isComplete = inspected.length === databases.size;
      // All databases use the same libraries, so one that cannot be inspected matters only if those have changed.
      if (
        isComplete ||
        (inspected.length > 0 && !inspected.some(({ mayDiffer }) => mayDiffer)) ||
        this.#running?.pid === pid
      )
        this.#running = { pid, record, digest };
      if (isComplete && record !== this.#written) {
        await writeBinariesRecord(spec.paths.memberDirectory, record);
        this.#written = record;
      }
    }
  }
}
