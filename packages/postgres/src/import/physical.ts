// Physical import: fills a new cluster from a base backup of an external server (the "source"), and can keep streaming
// WAL from the source until the cutover. The source keeps running independently.

import { join } from 'node:path';
import { PostgresError, type PostgresSettings } from '@understudy/core/cluster';
import {
  exists,
  makePrivateDirectory,
  sleep,
  syncDirectory,
  syncTree,
  withTemporaryDirectory,
  writeFileAtomically,
} from '@understudy/os';
import { rename, rm } from '@understudy/os/fs';
import { type Endpoint, queryOnce } from '../client/connection.ts';
import { SUPERUSER_NAMES } from '../client/credentials.ts';
import { computeRecoverySettings, computeStartupArgs } from '../config/recovery-settings.ts';
import { installSettingsFiles, writeInheritedSettingsFile } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { assertCanCopy, type CloneProgress, receiveBaseBackup, toCloneError } from '../datadir/clone.ts';
import { installStagingDirectory, writeIsolatedServerSettings } from '../datadir/create.ts';
import {
  type Cutover,
  ImportStandby,
  type ImportStreamingOptions,
  shutDownPostmaster,
} from '../datadir/import-streaming.ts';
import { restoreAsNewClusterStatements } from '../datadir/restore.ts';
import { retainWal, type WalRetention } from '../datadir/wal-retention.ts';
import { readControlFile } from '../formats/control-file.ts';
import { type MemberPaths, stagingDirectoryPath } from '../formats/layout.ts';
import { ensureManagedObjects } from '../inspection/roles.ts';
import { readLogTail } from '../instance/log-file.ts';
import { createScramVerifier } from '../instance/managed-roles.ts';
import { spawnPostmaster } from '../instance/postmaster.ts';
import { runSingleUser } from '../instance/single-user.ts';
import { listLinkedTablespaces } from '../instance/tablespaces.ts';
import type { ImportJournal } from './journal.ts';
import { stopLeftoverPostmaster, withImportServer } from './local-server.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';
import { isOutage, querySource } from './logical/obstacles.ts';
import type { ImportResult } from './result.ts';
import { importSlotName } from './source-slots.ts';
import { copyUnloggedData, type LiftedRights } from './unlogged-data.ts';
import { readWriteAccess } from './write-access.ts';

const QUERY_TIMEOUT_MS = 10_000;
const SETUP_TIMEOUT_MS = 120_000;
const POLL_MS = 100;
/** The base backup waits this long for a lost link. Linux on the source gives up after about 15 minutes. */
const MAX_INTERRUPTION_MS = 600_000;
/** This file exists in a copy that is complete, synced and still a standby. */
const RESUMABLE_MARKER = 'understudy-following';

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
  /** The roles that are no superusers. */
  readonly ordinaryRoles: readonly string[];
}

/**
 * Checks that the role may take a base backup and, if `willStream`, open a physical replication connection. Throws
 * `clone-failed` and connection errors.
 */
export async function assertCanTakeBaseBackup(endpoint: Endpoint, willStream: boolean): Promise<void> {
  const options = { timeoutMs: QUERY_TIMEOUT_MS };
  if (willStream) await queryOnce({ ...endpoint, protocol: 'replication' }, options, 'IDENTIFY_SYSTEM');
  // A successful connection is not enough. Managed services accept replication connections from roles without the
  // REPLICATION attribute, but allow those roles only logical replication.
  const sql = 'SELECT rolname FROM pg_catalog.pg_roles WHERE rolname = current_user AND (rolsuper OR rolreplication)';
  const [rows = []] = await queryOnce(endpoint, options, sql);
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
    ordinaryRoles,
    major: Math.floor(Number(row?.['version']) / 10_000),
    bytes: Number(row?.['bytes']),
    hasWildcardSynchronousStandby: row?.['standbys']?.includes('*') ?? false,
  };
}

export interface PhysicalImportProgress {
  readonly cutover: Cutover | null;
  readonly lifted?: LiftedRights;
  /** Set when only the rename of the staging directory remains. */
  readonly result?: ImportResult;
}

export interface PhysicalImportOptions {
  /** Only for a copy that follows. Without it, an interrupted cutover cannot continue. */
  readonly journal?: ImportJournal<PhysicalImportProgress> | undefined;
  readonly onProgress: (progress: CloneProgress) => void;
  /**
   * Options for streaming from the source after the base backup, until the cutover. If null, the copy is as of the end
   * of the backup.
   */
  readonly followOptions: ImportStreamingOptions | null;
  /** Returns the source's settings that the copy keeps. Called at the start, and again after the cutover. */
  readonly getInheritedSettings: () => PostgresSettings;
  /** Called with a superuser's endpoint of the copy, right after the base backup. An error discards the copy. */
  readonly checkCopy: ((target: Endpoint) => Promise<void>) | null;
  readonly signal: AbortSignal;
}

/** Returns the system identifier of the complete copy that an interrupted import has left for a member, or null. */
export async function readResumableSystemId(paths: MemberPaths): Promise<string | null> {
  const staging = stagingDirectoryPath(paths);
  return (await exists(join(staging, RESUMABLE_MARKER))) ? (await readControlFile(staging)).systemId : null;
}

/**
 * Creates a member's data directory from a physical copy of an external server. The copy has all databases and roles as
 * of the end of the backup or, if `followOptions` is set, as of the cutover. Unlogged tables are copied afterwards. The
 * source's configuration files are discarded, because they were written for another machine. The superuser is
 * created if necessary, and gets this cluster's password.
 *
 * A copy that has begun to follow stays after an error, and any other is removed. The next call continues with it,
 * at any step, and even if the source does not answer. The caller drops its slot (`dropImportSlots`).
 *
 * @throws The errors of cloneServer, and `initdb-failed`.
 */
export async function runPhysicalImport(
  spec: ServerSpec,
  source: Endpoint,
  options: PhysicalImportOptions,
): Promise<ImportResult> {
  const { account, paths } = spec;
  const { followOptions, journal, signal } = options;
  const staging = stagingDirectoryPath(paths);
  const copy = { ...spec, paths: { ...paths, dataDirectory: staging } };
  const marker = join(staging, RESUMABLE_MARKER);
  const slotName = importSlotName(paths.dataDirectory);
  await stopLeftoverPostmaster(staging);
  const saved = journal?.saved;
  const finish = async (progress: PhysicalImportProgress): Promise<ImportResult> => {
    let { result } = progress;
    if (result === undefined) {
      await rm(marker, { force: true });
      await writeInheritedSettingsFile(account, staging, options.getInheritedSettings());
      const prepared = await prepareAsMember(copy, source, progress, options);
      result = { ...progress.cutover, ...prepared, detachedSubscriptions: [] };
      await journal?.save({ cutover: progress.cutover, result });
    }
    if (await exists(staging)) await installStagingDirectory(spec, signal);
    return result;
  };
  const systemId = await readResumableSystemId(paths);
  if (!saved?.cutover)
    await querySource(source, 'SELECT', signal)
      .then(() => assertCanCopy(spec, source, { systemId, signal }))
      .catch(async (error: unknown) => {
        // Only the source can tell whether a tablespace is its own directory, to which the copy must not write.
        if (systemId === null || !isOutage(error) || (await listLinkedTablespaces(staging)).length > 0) throw error;
      });
  // The source may be lost by now, so a copy that has followed stays even if its cutover fails.
  let hasFollowed = systemId !== null || Boolean(saved?.cutover);
  const retention = hasFollowed ? null : await retainWal(source, followOptions && slotName, signal);
  try {
    if (saved?.cutover) {
      if (saved.result === undefined) {
        // Archive recovery completes the promotion wherever that has stopped, and empties the unlogged relations.
        await writeFileAtomically(account, join(staging, 'recovery.signal'), '');
        for (const name of ['promote', 'standby.signal']) await rm(join(staging, name), { force: true });
      }
      return await finish(saved);
    }
    if (retention !== null) await copyFiles(copy, source, retention, options);
    let cutover: Cutover | null = null;
    if (followOptions === null) {
      retention?.close();
      // Archive recovery makes the copy start a new timeline, while the source continues on the old one.
      await rename(join(staging, 'standby.signal'), join(staging, 'recovery.signal'));
    } else {
      await syncTree(staging);
      await writeFileAtomically(account, marker, '');
      hasFollowed = true;
      await journal?.save({ cutover: null });
      const standby = new ImportStandby(copy, source, slotName, followOptions);
      try {
        cutover = await standby.followUntilCutover(() => retention?.close());
        await journal?.save({ cutover });
        await rm(marker);
        await syncDirectory(staging);
        await standby.promote();
      } finally {
        await standby.stop();
      }
    }
    return await finish({ cutover });
  } catch (error) {
    if (!hasFollowed) await rm(staging, { recursive: true, force: true });
    throw toCloneError(error, signal);
  } finally {
    retention?.close();
  }
}

/** Fills the data directory with a base backup and this cluster's configuration files, as a standby. */
async function copyFiles(
  copy: ServerSpec,
  source: Endpoint,
  retention: WalRetention,
  options: PhysicalImportOptions,
): Promise<void> {
  const { account, paths } = copy;
  const directory = paths.dataDirectory;
  await rm(directory, { recursive: true, force: true });
  await makePrivateDirectory(account, directory);
  await receiveBaseBackup(copy, source, { ...options, retention, maxInterruptionMs: MAX_INTERRUPTION_MS }, directory);
  for (const name of ['postgresql.conf', 'postgresql.auto.conf', 'pg_ident.conf', 'standby.signal'])
    await writeFileAtomically(account, join(directory, name), '');
  await writeInheritedSettingsFile(account, directory, options.getInheritedSettings());
  await installSettingsFiles(copy, directory);
  if (options.checkCopy !== null) await withHotStandby(copy, source, options.signal, options.checkCopy);
}

/**
 * Lets `use` read the copy as one of the source's superusers. Their passwords are unknown, so the server trusts a Unix
 * socket in a directory that only its own account can enter.
 */
async function withHotStandby(
  copy: ServerSpec,
  source: Endpoint,
  signal: AbortSignal,
  use: (target: Endpoint) => Promise<void>,
): Promise<void> {
  const { provider, account, paths, settings } = copy;
  const [user] = await queryColumn(source, 'SELECT rolname FROM pg_roles WHERE rolsuper AND rolcanlogin ORDER BY oid');
  if (user === undefined) return;
  // The member's directory may have too long a path for a socket.
  await withTemporaryDirectory(account, '/tmp/understudy-', async host => {
    await writeFileAtomically(account, join(host, 'hba'), 'local all all trust\n');
    await writeIsolatedServerSettings(copy, paths.dataDirectory);
    const args = ['listen_addresses=', `unix_socket_directories=${host}`, `hba_file=${host}/hba`, 'fsync=off'].flatMap(
      setting => ['-c', setting],
    );
    args.push(...(await computeStartupArgs(copy, 'replica')));
    const postmaster = await spawnPostmaster(provider, account, paths, args);
    let hasExited = false;
    void postmaster.exited.then(() => (hasExited = true));
    try {
      const target = { host, port: settings.port, user, password: '' };
      // The server first replays the WAL of the whole backup, so a timeout would limit the size of a copy.
      const isStarting = (error: PostgresError): boolean =>
        !hasExited && !/^(query|authentication)-failed$/.test(error.code);
      while (await runStatements(target, []).then(() => false, isStarting)) {
        signal.throwIfAborted();
        await sleep(POLL_MS);
      }
      if (hasExited)
        throw new PostgresError('start-failed', 'the copy does not start', {
          detail: await readLogTail(paths.logFile, 0),
        });
      await use(target);
    } finally {
      await shutDownPostmaster(postmaster);
    }
  });
}

/** Completes the recovery, creates this cluster's roles, and copies unlogged data. */
async function prepareAsMember(
  copy: ServerSpec,
  source: Endpoint,
  { cutover, lifted }: PhysicalImportProgress,
  { journal, signal }: PhysicalImportOptions,
): Promise<Pick<ImportResult, 'uncopiedRelations' | 'isSourceGone' | 'writeAccess'>> {
  const { account, credentials, provider } = copy;
  const directory = copy.paths.dataDirectory;
  await writeIsolatedServerSettings(copy, directory);
  // A copy that has not followed starts again after a power cut, and its whole directory is synced afterwards.
  const settings = [`fsync=${cutover === null ? 'off' : 'on'}`, ...(await computeRecoverySettings(copy, directory))];
  await runSingleUser({
    account,
    provider,
    directory,
    statements: [
      ...restoreAsNewClusterStatements(credentials),
      createOrAlterSuperuserSql(credentials.superuserRole, createScramVerifier(credentials.superuser)),
    ],
    settings: ['restore_command=false', 'hot_standby=off', ...settings],
    signal,
  });
  return await withImportServer(copy, settings, signal, async (target, workSignal) => {
    const unlogged = await copyUnloggedData(source, target, {
      isSourceGone: cutover?.isSourceGone ?? false,
      lifted: lifted ?? null,
      saveLifted: async rights => await journal?.save({ cutover, lifted: rights }),
      signal: workSignal,
    });
    // Replicas may be cloned, and clients may log in, before the primary's agent has made its first repair.
    await ensureManagedObjects(target, { timeoutMs: SETUP_TIMEOUT_MS, signal: workSignal }, credentials);
    return { ...unlogged, writeAccess: await readWriteAccess(target) };
  });
}

function createOrAlterSuperuserSql(role: string, verifier: string): string {
  const attributes = `SUPERUSER LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '${verifier}'`;
  return `DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = '${role}') THEN ALTER ROLE ${role} ${attributes};
    ELSE CREATE ROLE ${role} ${attributes}; END IF; END $$`;
}
