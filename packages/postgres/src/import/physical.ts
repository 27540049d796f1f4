// Physical import: fills a new cluster from a base backup of an external server (the "source"), and can keep streaming
// WAL from the source until the cutover. The source keeps running independently.

import { join } from 'node:path';
import { PostgresError, type PostgresSettings } from '@understudy/core/cluster';
import { makePrivateDirectory, writeFileAtomically } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import { type Endpoint, withConnection } from '../client/connection.ts';
import { SUPERUSER_NAMES } from '../client/credentials.ts';
import { computeRecoverySettings } from '../config/recovery-settings.ts';
import { installSettingsFiles, writeInheritedSettingsFile } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { assertCanCopy, type CloneProgress, receiveBaseBackup, toCloneError } from '../datadir/clone.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from '../datadir/create.ts';
import { type ImportStreamingOptions, streamImportUntilCutover } from '../datadir/import-streaming.ts';
import { restoreAsNewClusterStatements } from '../datadir/restore.ts';
import { retainWal } from '../datadir/wal-retention.ts';
import { stagingDirectoryPath } from '../formats/layout.ts';
import { ensureManagedRoles } from '../inspection/roles.ts';
import { createScramVerifier } from '../instance/managed-roles.ts';
import { attachToPostmaster, findPostmaster, waitForExit } from '../instance/postmaster.ts';
import { runSingleUser } from '../instance/single-user.ts';
import { withLocalServer } from './local-server.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';
import type { ImportResult } from './result.ts';
import { copyUnloggedData } from './unlogged-data.ts';

const QUERY_TIMEOUT_MS = 10_000;
const SETUP_TIMEOUT_MS = 120_000;

/** The properties of an external server that matter for importing it. */
export interface ExternalServerInfo {
  readonly major: number;
  /** The total size of the server's databases. */
  readonly bytes: number;
  /**
   * True if the server's synchronous_standby_names contains `*`. Any standby, including the copy, could then
   * acknowledge the server's commits.
   */
  readonly hasWildcardSynchronousStandby: boolean;
  /**
   * The name for the copy's superuser. It is no ordinary role of the server, which would gain rights: on hosting
   * services, `postgres` is one, and applications log in with it.
   */
  readonly superuserRole: string;
}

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

/** Reads the version and size of the server to import. Throws `clone-failed` and connection errors. */
export async function inspectExternalServer(endpoint: Endpoint): Promise<ExternalServerInfo> {
  const [row] = await runStatements(endpoint, [
    `SELECT current_setting('server_version_num') AS version, current_setting('synchronous_standby_names') AS standbys,
      (SELECT sum(pg_database_size(oid)) FROM pg_database
        WHERE has_database_privilege(oid, 'CONNECT') OR pg_has_role('pg_read_all_stats', 'USAGE')) AS bytes`,
  ]);
  const ordinaryRoles = await queryColumn(endpoint, 'SELECT rolname FROM pg_roles WHERE NOT rolsuper');
  const superuserRole = SUPERUSER_NAMES.find(name => !ordinaryRoles.includes(name));
  if (superuserRole === undefined)
    throw new PostgresError(
      'clone-failed',
      `the copy's superuser needs one of the names ${SUPERUSER_NAMES.join(', ')}. Rename one of those roles`,
    );
  return {
    superuserRole,
    major: Math.floor(Number(row?.['version']) / 10_000),
    bytes: Number(row?.['bytes']),
    hasWildcardSynchronousStandby: row?.['standbys']?.includes('*') ?? false,
  };
}

export interface PhysicalImportOptions {
  readonly onProgress: (progress: CloneProgress) => void;
  /**
   * Options for streaming from the source after the base backup, until the cutover. If null, the copy is as of the end
   * of the backup.
   */
  readonly followOptions: ImportStreamingOptions | null;
  /** The source's settings that the copy keeps. */
  readonly inheritedSettings: PostgresSettings;
  /** Called with the superuser's endpoint of the finished copy. An error discards the copy. */
  readonly checkCopy: (target: Endpoint) => Promise<void>;
  readonly signal: AbortSignal;
}

/**
 * Creates a member's data directory from a physical copy of an external server. The copy has all databases and roles as
 * of the end of the backup or, if `followOptions` is set, as of the cutover. Unlogged tables are copied afterwards. The
 * source's configuration files are discarded, because they were written for another machine. The superuser is
 * created if necessary, and gets this cluster's password. Nothing is left behind on error.
 *
 * @throws The errors of cloneServer, and `initdb-failed`.
 */
export async function runPhysicalImport(
  spec: ServerSpec,
  source: Endpoint,
  options: PhysicalImportOptions,
): Promise<ImportResult> {
  const { account, credentials, paths, provider, settings } = spec;
  const { followOptions, inheritedSettings, checkCopy, signal } = options;
  await stopLeftoverPostmaster(stagingDirectoryPath(paths));
  await assertCanCopy(spec, source, { systemId: null, signal });
  const retention = await retainWal(source, null, signal);
  const populate = async (staging: string): Promise<ImportResult> => {
    await makePrivateDirectory(account, staging);
    await receiveBaseBackup(spec, source, { ...options, retention }, staging);
    if (followOptions === null) retention.close();
    // standby.signal is present if the source is a replica.
    await rm(join(staging, 'standby.signal'), { force: true });
    for (const name of ['postgresql.conf', 'postgresql.auto.conf', 'pg_ident.conf'])
      await writeFileAtomically(account, join(staging, name), '');
    await writeInheritedSettingsFile(account, staging, inheritedSettings);
    await installSettingsFiles(account, staging, settings.tlsDirectory === null ? 'password' : 'certificate');
    const remainingSessions =
      followOptions === null
        ? null
        : await streamImportUntilCutover(spec, source, staging, followOptions, retention.close);
    await writeIsolatedServerSettings(spec, staging);
    // Archive recovery makes the copy start a new timeline, while the source continues on the old one.
    await writeFileAtomically(account, join(staging, 'recovery.signal'), '');
    const recoverySettings = await computeRecoverySettings(spec, staging);
    await runSingleUser({
      account,
      provider,
      directory: staging,
      statements: [
        ...restoreAsNewClusterStatements(credentials),
        createOrAlterSuperuserSql(credentials.superuserRole, createScramVerifier(credentials.superuser)),
      ],
      // fsync can be off, because the whole directory is synced afterwards.
      settings: ['restore_command=false', 'hot_standby=off', 'fsync=off', ...recoverySettings],
      signal,
    });
    const uncopiedRelations = await withLocalServer(
      { ...spec, paths: { ...paths, dataDirectory: staging } },
      recoverySettings,
      signal,
      async (target, workSignal) => {
        await checkCopy(target);
        const uncopied = await copyUnloggedData(source, target, workSignal);
        // Replicas may be cloned before the primary's agent has run, and their agents need the roles.
        await withConnection(target, { timeoutMs: SETUP_TIMEOUT_MS, signal: workSignal }, connection =>
          ensureManagedRoles(connection, credentials),
        );
        return uncopied;
      },
    );
    return { remainingSessions, uncopiedRelations, detachedSubscriptions: [] };
  };
  try {
    return await createDataDirectoryAtomically(spec, populate, signal);
  } catch (error) {
    throw toCloneError(error, signal);
  } finally {
    retention.close();
  }
}

function createOrAlterSuperuserSql(role: string, verifier: string): string {
  const attributes = `SUPERUSER LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '${verifier}'`;
  return `DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = '${role}') THEN ALTER ROLE ${role} ${attributes};
    ELSE CREATE ROLE ${role} ${attributes}; END IF; END $$`;
}

/** Stops a postmaster that an earlier, killed import left streaming from the source. */
async function stopLeftoverPostmaster(directory: string): Promise<void> {
  const postmaster = await findPostmaster(directory);
  if (postmaster === null) return;
  process.kill(postmaster.pid, 'SIGQUIT');
  await waitForExit(attachToPostmaster(postmaster));
}
