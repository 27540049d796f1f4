// Physical import: fills a new cluster from a base backup of an external server (the "source"), and can keep streaming
// WAL from the source until the cutover. The source keeps running independently.

import { randomBytes } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { type Connection, type Endpoint, openConnection, withConnection } from '../client/connection.ts';
import { DEFAULT_SUPERUSER } from '../client/credentials.ts';
import { installSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { type CloneProgress, receiveBaseBackup, toCloneError } from '../datadir/clone.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from '../datadir/create.ts';
import { type ImportStreamingOptions, streamImportUntilCutover } from '../datadir/import-streaming.ts';
import { restoreAsNewClusterStatements } from '../datadir/restore.ts';
import { stagingDirectoryPath } from '../formats/layout.ts';
import { createScramVerifier } from '../instance/managed-roles.ts';
import { attachToPostmaster, findPostmaster } from '../instance/postmaster.ts';
import { runSingleUser } from '../instance/single-user.ts';
import { PostgresError } from '../os/errors.ts';
import { makePrivateDirectory, writeFileAtomically } from '../os/files.ts';

const QUERY_TIMEOUT_MS = 10_000;

/** The properties of an external server that matter for importing it. */
export interface ExternalServerInfo {
  readonly major: number;
  /** The total size of the server's databases. */
  readonly bytes: number;
  /** The server's max_prepared_transactions. A copy needs at least the same value to replay the server's WAL. */
  readonly maxPreparedTransactions: number;
  /**
   * True if the server's synchronous_standby_names contains `*`. Any standby, including the copy, could then
   * acknowledge the server's commits.
   */
  readonly hasWildcardSynchronousStandby: boolean;
  /** The locales that must be installed to open the server's databases. */
  readonly locales: readonly string[];
  /**
   * The version of glibc on the server's machine, such as `2.36`. Null if the server has no libc collation that reports
   * a version.
   */
  readonly libcVersion: string | null;
  /**
   * True if the default collation of any database comes from libc and is not C or POSIX. The order of text indexes then
   * depends on `libcVersion`.
   */
  readonly usesLibcCollation: boolean;
}

/** Returns an SQL condition that is true if `column` names the C or POSIX locale, or a variant such as C.UTF-8. */
const isCLocaleSql = (column: string): string => `${column} IN ('C', 'POSIX') OR ${column} LIKE 'C.%'`;

/**
 * Checks that the role may take a base backup and, if `willStream`, open a physical replication connection. Throws
 * `clone-failed` and connection errors.
 */
export async function assertCanTakeBaseBackup(endpoint: Endpoint, willStream: boolean): Promise<void> {
  const options = { timeoutMs: QUERY_TIMEOUT_MS };
  if (willStream)
    await withConnection({ ...endpoint, protocol: 'replication' }, options, connection =>
      connection.query('IDENTIFY_SYSTEM'),
    );
  // A successful connection is not enough. Managed services accept replication connections from roles without the
  // REPLICATION attribute, but allow those roles only logical replication.
  const sql = 'SELECT rolname FROM pg_catalog.pg_roles WHERE rolname = current_user AND (rolsuper OR rolreplication)';
  const [rows = []] = await withConnection(endpoint, options, connection => connection.query(sql));
  if (rows.length === 0) throw new PostgresError('clone-failed', 'the role does not have REPLICATION');
}

/** Reads the version, size and locale requirements of the server to import. Throws connection errors. */
export async function inspectExternalServer(endpoint: Endpoint): Promise<ExternalServerInfo> {
  return await withConnection(
    { ...endpoint, protocol: 'sql' },
    { timeoutMs: QUERY_TIMEOUT_MS },
    async (connection: Connection) => {
      const [server] = await connection.query(
        `SELECT pg_catalog.current_setting('server_version_num') AS version, pg_catalog.current_setting('max_prepared_transactions') AS prepared,
          pg_catalog.current_setting('synchronous_standby_names') AS standbys,
          (SELECT pg_catalog.sum(pg_catalog.pg_database_size(oid)) FROM pg_catalog.pg_database
            WHERE pg_catalog.has_database_privilege(oid, 'CONNECT') OR pg_catalog.pg_has_role('pg_read_all_stats', 'USAGE')) AS bytes,
          (SELECT pg_catalog.pg_collation_actual_version(oid) FROM pg_catalog.pg_collation
            WHERE collprovider = 'c' AND NOT (${isCLocaleSql('collcollate')}) ORDER BY oid LIMIT 1) AS libc`,
      );
      const row = server?.[0];
      const major = Math.floor(Number(row?.['version']) / 10_000);
      const [databases] = await connection.query(
        `SELECT datcollate AS collate, datctype AS ctype, ${major >= 15 ? "datlocprovider = 'c'" : 'true'} AND NOT (${isCLocaleSql('datcollate')}) AS by_libc
        FROM pg_catalog.pg_database WHERE datallowconn`,
      );
      return {
        major,
        bytes: Number(row?.['bytes']),
        maxPreparedTransactions: Number(row?.['prepared']),
        hasWildcardSynchronousStandby: row?.['standbys']?.includes('*') ?? false,
        locales: [...new Set((databases ?? []).flatMap(({ collate, ctype }) => [collate ?? 'C', ctype ?? 'C']))],
        libcVersion: row?.['libc'] ?? null,
        usesLibcCollation: (databases ?? []).some(database => database['by_libc'] === 't'),
      };
    },
  );
}

export interface PhysicalImportOptions {
  readonly onProgress: (progress: CloneProgress) => void;
  /**
   * Options for streaming from the source after the base backup, until the cutover. If null, the copy is as of the end
   * of the backup.
   */
  readonly followOptions: ImportStreamingOptions | null;
  /** The source's max_prepared_transactions. */
  readonly maxPreparedTransactions: number;
  readonly signal?: AbortSignal;
}

/**
 * Creates a member's data directory from a physical copy of an external server. The copy has all databases and roles as
 * of the end of the backup or, if `followOptions` is set, as of the cutover. The source's configuration is discarded,
 * because it was written for another machine. The role `postgres` is created if necessary, and gets this cluster's
 * password. Nothing is left behind on error.
 *
 * @returns The number of client sessions still open on the source at the cutover, or null if `followOptions` is null.
 * @throws The errors of cloneServer, and `initdb-failed`.
 */
export async function runPhysicalImport(
  spec: ServerSpec,
  source: Endpoint,
  options: PhysicalImportOptions,
): Promise<number | null> {
  const { account, credentials, paths, provider, settings } = spec;
  const { followOptions, maxPreparedTransactions, signal } = options;
  await stopLeftoverPostmaster(stagingDirectoryPath(paths));
  const walRetention = followOptions === null ? null : await retainWal(source);
  const populate = async (staging: string): Promise<number | null> => {
    await makePrivateDirectory(account, staging);
    await receiveBaseBackup(spec, source, { ...options, systemId: null, slotName: null }, staging);
    // standby.signal is present if the source is a replica.
    await rm(join(staging, 'standby.signal'), { force: true });
    for (const name of ['postgresql.conf', 'pg_ident.conf'])
      await writeFileAtomically(account, join(staging, name), '');
    // Carry over the source's max_prepared_transactions, unless the operator has set a value. The setting goes into
    // postgresql.auto.conf, as with ALTER SYSTEM, so that it overrides every other configuration file.
    const needsPreparedSetting =
      maxPreparedTransactions > 0 && settings.operatorSettings['max_prepared_transactions'] === undefined;
    const autoConfText = needsPreparedSetting ? `max_prepared_transactions = ${maxPreparedTransactions}\n` : '';
    await writeFileAtomically(account, join(staging, 'postgresql.auto.conf'), autoConfText);
    await installSettingsFiles(account, staging, settings.tlsDirectory === null ? 'password' : 'certificate');
    const remainingSessions =
      followOptions === null
        ? null
        : await streamImportUntilCutover(spec, source, staging, followOptions, () => walRetention?.close());
    await writeIsolatedServerSettings(spec, staging);
    // Archive recovery makes the copy start a new timeline, while the source continues on the old one.
    await writeFileAtomically(account, join(staging, 'recovery.signal'), '');
    await runSingleUser({
      account,
      provider,
      directory: staging,
      statements: [
        ...restoreAsNewClusterStatements(credentials),
        createOrAlterSuperuserSql(createScramVerifier(credentials.superuser)),
      ],
      // fsync can be off, because the whole directory is synced afterwards.
      settings: ['restore_command=false', 'hot_standby=off', 'fsync=off'],
      ...(signal && { signal }),
    });
    return remainingSessions;
  };
  try {
    return await createDataDirectoryAtomically(spec, populate, signal);
  } catch (error) {
    throw toCloneError(error, signal);
  } finally {
    walRetention?.close();
  }
}

/**
 * Makes the source retain WAL, through a replication slot, until the returned connection is closed or lost. The slot is
 * temporary, so it cannot be left behind.
 */
async function retainWal(source: Endpoint): Promise<{ close(): void }> {
  const connection = await openConnection(source, { timeoutMs: QUERY_TIMEOUT_MS });
  try {
    await connection.query(
      `CREATE_REPLICATION_SLOT "understudy_copy_${randomBytes(4).toString('hex')}" TEMPORARY PHYSICAL RESERVE_WAL`,
    );
    return connection;
  } catch (error) {
    connection.close();
    throw error;
  }
}

function createOrAlterSuperuserSql(verifier: string): string {
  const attributes = `SUPERUSER LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '${verifier}'`;
  return `DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = '${DEFAULT_SUPERUSER}') THEN ALTER ROLE ${DEFAULT_SUPERUSER} ${attributes};
    ELSE CREATE ROLE ${DEFAULT_SUPERUSER} ${attributes}; END IF; END $$`;
}

/** Stops a postmaster that an earlier, killed import left streaming from the source. */
async function stopLeftoverPostmaster(directory: string): Promise<void> {
  const postmaster = await findPostmaster(directory);
  if (postmaster === null) return;
  process.kill(postmaster.pid, 'SIGQUIT');
  await attachToPostmaster(postmaster).exited;
}
