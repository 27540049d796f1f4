// Creates a replica from the backup repository of an external tool such as pgBackRest, Barman or WAL-G. The source (the
// member that the new replica streams from) then only has to send recent WAL instead of all its data.

import { randomBytes } from 'node:crypto';
import { basename, dirname, join } from 'node:path';
import { type Lsn, PostgresError, parseLsn, type SourceServerAddress } from '@understudy/core/cluster';
import { isWalSegmentName } from '@understudy/core/wal';
import {
  exists,
  makePrivateDirectory,
  monotonicMs,
  raceTimeout,
  runConfiguredShellCommand,
  writeFileAtomically,
} from '@understudy/os';
import { readdir, rename, rm } from '@understudy/os/fs';
import { type Connection, withConnection } from '../client/connection.ts';
import { removePassfiles, writePassfile } from '../config/passfile.ts';
import { computeRecoverySettings } from '../config/recovery-settings.ts';
import { ISOLATED_REPLICATION_SETTINGS } from '../config/settings.ts';
import {
  buildManagedConfigInputs,
  createMissingSettingsFiles,
  USER_CONFIG_FILES,
  writeManagedSettingsFiles,
} from '../config/settings-files.ts';
import { type ServerSpec, superuserEndpointOfMember } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { readLogSize, readLogTail } from '../instance/log-file.ts';
import { type Postmaster, spawnPostmaster } from '../instance/postmaster.ts';
import { ensureSlot } from '../instance/slots.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from './create.ts';
import { shutDownPostmaster } from './import-streaming.ts';

/** A repository of pgBackRest, Barman or WAL-G, accessed through two shell commands. */
export interface BackupRepository {
  /** Restores the newest backup into the empty directory $PGDATA. */
  readonly fetchBackup: string;
  /** Fetches one WAL file, in the syntax of restore_command. */
  readonly fetchWal: string;
}

interface RepositoryCloneOptions {
  readonly repository: BackupRepository;
  /** The member to stream from. */
  readonly source: SourceServerAddress;
  /** The physical slot to create on the source. The slot retains the WAL that is not in the repository yet. */
  readonly slotName: string;
  readonly signal: AbortSignal;
}

type WithSourceConnection = <T>(use: (connection: Connection) => Promise<T>) => Promise<T>;

const FETCH_TIMEOUT_MS = 24 * 3_600_000;
const QUERY_TIMEOUT_MS = 30_000;
const POLL_MS = 500;
/** If replay makes no progress for this long, WAL is considered missing. */
const STALL_TIMEOUT_MS = 60_000;

/**
 * Creates this member's data directory from an external tool's backup. The backup needs WAL from the repository, but
 * members never fetch WAL from an archive (their restore_command is empty). The restored copy therefore first runs as a
 * temporary standby until it has caught up with the source. That standby accepts no connections, and never counts as a
 * synchronous standby.
 *
 * No partial data directory is left behind on error. Throws `clone-failed`, `system-identifier-mismatch`, the error of
 * the `fetchBackup` command, and the errors of withConnection.
 */
export async function cloneFromRepository(spec: ServerSpec, options: RepositoryCloneOptions): Promise<void> {
  const { source, slotName, signal } = options;
  const endpoint = superuserEndpointOfMember(spec, source);
  const withSourceConnection: WithSourceConnection = use =>
    withConnection(endpoint, { timeoutMs: QUERY_TIMEOUT_MS, applicationName: 'understudy_clone', signal }, use);
  // Tablespaces are not supported. The tools restore them to their original paths. If the source runs on this machine,
  // that would overwrite its files.
  const [tablespaces = []] = await withSourceConnection(connection =>
    connection.query("SELECT pg_catalog.pg_ls_dir('pg_tblspc')"),
  );
  if (tablespaces.length > 0) throw new PostgresError('clone-failed', 'the cluster has tablespaces');
  const populate = async (staging: string): Promise<void> => {
    await fetchBackup(spec, options, staging);
    const { systemId, timeline } = await withSourceConnection(identifySystem);
    await assertUsableBackup(staging, systemId);
    await withSourceConnection(connection => ensureSlot(connection, slotName));
    await withSourceConnection(connection => fetchSettingsFiles(spec, connection, staging));
    await runStandbyUntilCaughtUp(spec, options, { staging, timeline, withSourceConnection });
    if ((await readControlFile(staging)).recovery?.isWithinBackup)
      throw new PostgresError('clone-failed', 'the backup ended on a timeline that the cluster has left');
    await writeIsolatedServerSettings(spec, staging);
  };
  await createDataDirectoryAtomically(spec, populate, signal);
}

/**
 * Runs the shell command `repository.fetchBackup` with a uniquely named directory as $PGDATA, and then renames the
 * directory to `staging`. The unique name is needed because a restore that is driven from another machine may keep
 * writing after it was aborted. Those writes must not reach the directory of the next attempt.
 */
async function fetchBackup(
  { account }: ServerSpec,
  { repository, signal }: RepositoryCloneOptions,
  staging: string,
): Promise<void> {
  for (const name of await readdir(dirname(staging)))
    if (name.startsWith(`${basename(staging)}-`))
      await rm(join(dirname(staging), name), { recursive: true, force: true });
  const fetchDirectory = `${staging}-${randomBytes(4).toString('hex')}`;
  await makePrivateDirectory(account, fetchDirectory);
  try {
    await runConfiguredShellCommand(
      account,
      repository.fetchBackup,
      { PGDATA: fetchDirectory },
      AbortSignal.any([signal, AbortSignal.timeout(FETCH_TIMEOUT_MS)]),
    );
    await rename(fetchDirectory, staging);
  } finally {
    await rm(fetchDirectory, { recursive: true, force: true });
  }
}

async function identifySystem(connection: Connection): Promise<{ systemId: string; timeline: number; lsn: Lsn }> {
  const [[row] = []] = await connection.query('IDENTIFY_SYSTEM');
  return {
    systemId: row?.['systemid'] ?? '',
    timeline: Number(row?.['timeline']),
    lsn: parseLsn(row?.['xlogpos'] ?? '0/0'),
  };
}

async function assertUsableBackup(staging: string, systemId: string): Promise<void> {
  // Without backup_label, recovery would start at a later checkpoint than the backup's, and silently skip WAL that the
  // backup needs.
  if (!(await exists(join(staging, 'backup_label'))))
    throw new PostgresError('clone-failed', 'the command left no backup in $PGDATA: backup_label is missing');
  if ((await readControlFile(staging)).systemId !== systemId)
    throw new PostgresError('system-identifier-mismatch', 'the backup is of another cluster');
  if ((await readdir(join(staging, 'pg_tblspc'))).length > 0)
    throw new PostgresError('clone-failed', 'the backup has tablespaces');
}

/**
 * Replaces the backup's configuration files with the source's current ones. The backup's files may admit users who have
 * since been locked out, and the backup tool may have modified the files (Barman turns archiving off).
 */
async function fetchSettingsFiles(spec: ServerSpec, connection: Connection, staging: string): Promise<void> {
  for (const name of USER_CONFIG_FILES) {
    const [[row] = []] = await connection.query(
      `SELECT pg_catalog.encode(pg_catalog.pg_read_binary_file('${name}', 0, 1 << 26, true), 'base64') AS content`,
    );
    const content = row?.['content'] ?? null;
    if (content === null) await rm(join(staging, name), { force: true });
    else await writeFileAtomically(spec.account, join(staging, name), Buffer.from(content, 'base64').toString());
  }
  await createMissingSettingsFiles(spec, staging);
}

async function runStandbyUntilCaughtUp(
  spec: ServerSpec,
  { repository, source, slotName, signal }: RepositoryCloneOptions,
  {
    staging,
    timeline,
    withSourceConnection,
  }: { readonly staging: string; readonly timeline: number; readonly withSourceConnection: WithSourceConnection },
): Promise<void> {
  const { account, credentials, paths, provider, settings } = spec;
  const applicationName = `understudy_copy_${randomBytes(4).toString('hex')}`;
  const upstream = { host: source.host, port: source.port, applicationName, slotName };
  const replication = { ...ISOLATED_REPLICATION_SETTINGS, upstream };
  const undelayed = { ...spec, settings: { ...settings, applyDelayMs: 0 } };
  await writeManagedSettingsFiles(buildManagedConfigInputs(undelayed, replication, staging));
  await rm(join(staging, 'recovery.signal'), { force: true });
  await writeFileAtomically(account, join(staging, 'standby.signal'), '');
  const recoveryArgs = [
    // The source's postgresql.conf may set data_directory.
    `data_directory=${staging}`,
    `restore_command=${repository.fetchWal}`,
    // Not `latest`: the repository may contain later timelines, from a copy that was restored and promoted elsewhere.
    `recovery_target_timeline=${timeline}`,
    // Without hot standby, limits such as max_connections need not be as high as on the source.
    'hot_standby=off',
    'listen_addresses=',
    // The whole directory is synced afterwards.
    'fsync=off',
    'wal_retrieve_retry_interval=1s',
    'archive_mode=off',
    // Without recycling, the newest file in pg_wal shows the progress of replay.
    'wal_recycle=off',
    ...(await computeRecoverySettings(spec, staging)),
  ].flatMap(setting => ['-c', setting]);
  const logOffset = await readLogSize(paths.logFile);
  await writePassfile(account, paths.passfileDirectory, applicationName, credentials.replication);
  try {
    const postmaster = await spawnPostmaster(provider, account, { ...paths, dataDirectory: staging }, recoveryArgs);
    if (
      await waitForCatchUp(postmaster, staging, applicationName, withSourceConnection, signal).finally(() =>
        shutDownPostmaster(postmaster),
      )
    )
      return;
    const detail = await readLogTail(paths.logFile, logOffset);
    throw new PostgresError('clone-failed', 'the WAL of the repository does not lead from its backup to the present', {
      detail,
    });
  } finally {
    await removePassfiles(paths.passfileDirectory);
  }
}

/**
 * Waits until the restored copy is streaming, and has replayed up to the position that the source had when streaming
 * began. Returns false if the postmaster exited or replay stalled.
 */
async function waitForCatchUp(
  postmaster: Postmaster,
  staging: string,
  applicationName: string,
  withSourceConnection: WithSourceConnection,
  signal: AbortSignal,
): Promise<boolean> {
  const sql = `SELECT replay_lsn FROM pg_catalog.pg_stat_replication WHERE application_name = '${applicationName}' AND state IN ('catchup', 'streaming')`;
  let targetLsn: Lsn | null = null;
  const lastProgress = { file: '', lsn: 0n, atMs: monotonicMs() };
  while (
    monotonicMs() - lastProgress.atMs < STALL_TIMEOUT_MS &&
    (await raceTimeout(postmaster.exited, POLL_MS)) === null
  ) {
    signal.throwIfAborted();
    const [[senderRow] = []] = await withSourceConnection(connection => connection.query(sql));
    const lsn = parseLsn(senderRow?.['replay_lsn'] ?? '0/0');
    if (senderRow) targetLsn ??= (await withSourceConnection(identifySystem)).lsn;
    if (targetLsn !== null && lsn >= targetLsn) return true;
    const file = (await readdir(join(staging, 'pg_wal'))).filter(isWalSegmentName).sort().at(-1) ?? '';
    if (file > lastProgress.file) Object.assign(lastProgress, { file, atMs: monotonicMs() });
    if (lsn > lastProgress.lsn) Object.assign(lastProgress, { lsn, atMs: monotonicMs() });
  }
  return false;
}
