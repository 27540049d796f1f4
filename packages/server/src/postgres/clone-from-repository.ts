// Creates a replica from the backup repository of an external tool such as pgBackRest, Barman or WAL-G, so that the source does not have to send all of its data.

import { randomBytes } from 'node:crypto';
import { readdir, rename, rm } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { type Lsn, parseLsn, type SourceAddress } from '@understudy/core/cluster';
import { type Connection, withConnection } from './connection.ts';
import { readControlFile } from './control-file.ts';
import { asSuperuser } from './credentials.ts';
import { PostgresError } from './errors.ts';
import { exists, makePrivateDirectory, writeFileAtomically } from './files.ts';
import { CLOSED, shutDown } from './follow-source.ts';
import { logSize, logTail } from './log-file.ts';
import { makeDataDirectory, writeIsolatedSettings } from './new-data-directory.ts';
import { runOperatorCommand } from './operator-command.ts';
import { grantStreaming, passfilePath, revokeStreaming } from './passfile.ts';
import { type Postmaster, spawnPostmaster } from './postmaster.ts';
import type { ServerSpec } from './replication.ts';
import { ISOLATED, tlsOfMember } from './settings.ts';
import { completeSettingsFiles, OPERATORS_FILES, writeSettings } from './settings-files.ts';
import { ensureSlot } from './slots.ts';
import { settingsForRecovery } from './standby-needs.ts';
import { monotonicMs, within } from './wait.ts';

/** A repository of pgBackRest, Barman or WAL-G, accessed through two shell commands. */
export interface Repository {
  /** Restores the newest backup into the empty directory $PGDATA. */
  readonly fetchBackup: string;
  /** Fetches one WAL file, in the syntax of restore_command. */
  readonly fetchWal: string;
}

interface Options {
  readonly repository: Repository;
  /** The member to stream from. */
  readonly source: SourceAddress;
  /** The physical slot to create on the source, which retains the WAL that is not in the repository yet. */
  readonly slotName: string;
  readonly signal: AbortSignal;
}

type Ask = <T>(use: (connection: Connection) => Promise<T>) => Promise<T>;

const FETCH_LIMIT_MS = 24 * 3_600_000;
const ANSWER_DEADLINE_MS = 30_000;
const POLL_MS = 500;
/** If replay makes no progress for this long, WAL is considered missing. */
const STALL_MS = 60_000;
const SEGMENT = /^[0-9A-F]{24}$/;

/** Creates this member's data directory from an external tool's backup. Members never fetch WAL from an archive (see renderConfig), so the copy catches up before it becomes a member. Meanwhile it accepts no connections, and streams under a name that cannot acknowledge commits. Nothing is left behind on error. Throws `clone-failed`, `system-identifier-mismatch`, the command's error, and the errors of withConnection. */
export async function cloneFromRepository(spec: ServerSpec, options: Options): Promise<void> {
  const { credentials, settings } = spec;
  const { source, slotName, signal } = options;
  const endpoint = { host: source.host, port: source.port, ...asSuperuser(credentials), tls: tlsOfMember(settings) };
  const ask: Ask = use => withConnection(endpoint, { deadlineMs: ANSWER_DEADLINE_MS, applicationName: 'understudy_clone', signal }, use);
  // The tools restore tablespaces to the same paths as on the source, which may be on this machine.
  const [tablespaces = []] = await ask(connection => connection.query("SELECT pg_catalog.pg_ls_dir('pg_tblspc')"));
  if (tablespaces.length > 0) throw new PostgresError('clone-failed', 'the cluster has tablespaces');
  const fill = async (side: string): Promise<void> => {
    await fetchBackup(spec, options, side);
    const { systemId, timeline } = await ask(identify);
    await requireBackup(side, systemId);
    await ask(connection => ensureSlot(connection, slotName));
    await ask(connection => renewSettingsFiles(spec, connection, side));
    await catchUp(spec, options, { side, timeline, ask });
    if ((await readControlFile(side)).recovery?.isWithinBackup)
      throw new PostgresError('clone-failed', 'the backup ended on a timeline that the cluster has left');
    await writeIsolatedSettings(spec, side);
  };
  await makeDataDirectory(spec, fill, signal);
}

/** Restores into a uniquely named directory, because a restore driven from another machine may keep writing there after it has been abandoned. */
async function fetchBackup({ account }: ServerSpec, { repository, signal }: Options, side: string): Promise<void> {
  for (const name of await readdir(dirname(side)))
    if (name.startsWith(`${basename(side)}-`)) await rm(join(dirname(side), name), { recursive: true, force: true });
  const own = `${side}-${randomBytes(4).toString('hex')}`;
  await makePrivateDirectory(account, own);
  try {
    await runOperatorCommand(
      account,
      repository.fetchBackup,
      { PGDATA: own },
      AbortSignal.any([signal, AbortSignal.timeout(FETCH_LIMIT_MS)]),
    );
    await rename(own, side);
  } finally {
    await rm(own, { recursive: true, force: true });
  }
}

async function identify(connection: Connection): Promise<{ systemId: string; timeline: number; lsn: Lsn }> {
  const [[row] = []] = await connection.query('IDENTIFY_SYSTEM');
  return { systemId: row?.['systemid'] ?? '', timeline: Number(row?.['timeline']), lsn: parseLsn(row?.['xlogpos'] ?? '0/0') };
}

async function requireBackup(side: string, systemId: string): Promise<void> {
  // Without backup_label, recovery would silently start too late.
  if (!(await exists(join(side, 'backup_label'))))
    throw new PostgresError('clone-failed', 'the command left no backup in $PGDATA: backup_label is missing');
  if ((await readControlFile(side)).systemId !== systemId)
    throw new PostgresError('system-identifier-mismatch', 'the backup is of another cluster');
  if ((await readdir(join(side, 'pg_tblspc'))).length > 0) throw new PostgresError('clone-failed', 'the backup has tablespaces');
}

/** Replaces the backup's configuration files with the source's current ones. The old files may admit users who have since been locked out, and the tools modify them (Barman turns archiving off). */
async function renewSettingsFiles({ account, settings }: ServerSpec, connection: Connection, side: string): Promise<void> {
  for (const name of OPERATORS_FILES) {
    const [[row] = []] = await connection.query(
      `SELECT pg_catalog.encode(pg_catalog.pg_read_binary_file('${name}', 0, 1 << 26, true), 'base64') AS content`,
    );
    const content = row?.['content'] ?? null;
    if (content === null) await rm(join(side, name), { force: true });
    else await writeFileAtomically(account, join(side, name), Buffer.from(content, 'base64').toString());
  }
  await completeSettingsFiles(account, side, settings.tlsDirectory === null ? 'password' : 'certificate');
}

async function catchUp(
  spec: ServerSpec,
  { repository, source, slotName, signal }: Options,
  { side, timeline, ask }: { readonly side: string; readonly timeline: number; readonly ask: Ask },
): Promise<void> {
  const { account, credentials, paths, provider, settings } = spec;
  const name = `understudy_copy_${randomBytes(4).toString('hex')}`;
  await writeSettings({
    account,
    dataDirectory: side,
    major: provider.version.major,
    settings: { ...settings, applyDelayMs: 0 },
    replication: { ...ISOLATED, upstream: { host: source.host, port: source.port, applicationName: name, slotName } },
    passfile: passfilePath(paths.passfileDirectory, name),
  });
  await rm(join(side, 'recovery.signal'), { force: true });
  await writeFileAtomically(account, join(side, 'standby.signal'), '');
  const recovery = [
    // An adopted server's postgresql.conf may set data_directory.
    `data_directory=${side}`,
    `restore_command=${repository.fetchWal}`,
    // The repository may contain later timelines, from a copy that was restored and promoted elsewhere.
    `recovery_target_timeline=${timeline}`,
    'wal_retrieve_retry_interval=1s',
    'archive_mode=off',
    // Without recycling, the newest file in pg_wal shows the progress of replay.
    'wal_recycle=off',
    ...(await settingsForRecovery(spec, side)),
  ].flatMap(setting => ['-c', setting]);
  const logOffset = await logSize(paths.logFile);
  grantStreaming(account, paths.passfileDirectory, name, credentials.replication);
  try {
    const postmaster = await spawnPostmaster(
      provider,
      account,
      { ...paths, dataDirectory: side, configFile: null },
      [],
      [...CLOSED, ...recovery],
    );
    if (await hasCaughtUp(postmaster, side, name, ask, signal).finally(() => shutDown(postmaster))) return;
    const detail = await logTail(paths.logFile, logOffset);
    throw new PostgresError('clone-failed', 'the WAL of the repository does not lead from its backup to the present', { detail });
  } finally {
    revokeStreaming(paths.passfileDirectory);
  }
}

/** Waits until the copy streams and has replayed all the WAL that the source had at that point. Returns false if the postmaster exited or replay stalled. */
async function hasCaughtUp(postmaster: Postmaster, side: string, name: string, ask: Ask, signal: AbortSignal): Promise<boolean> {
  const question = `SELECT replay_lsn FROM pg_catalog.pg_stat_replication WHERE application_name = '${name}' AND state IN ('catchup', 'streaming')`;
  let goal: Lsn | null = null;
  const furthest = { file: '', lsn: 0n, atMs: monotonicMs() };
  while (monotonicMs() - furthest.atMs < STALL_MS && (await within(postmaster.exited, POLL_MS)) === null) {
    signal.throwIfAborted();
    const [[stream] = []] = await ask(connection => connection.query(question));
    const lsn = parseLsn(stream?.['replay_lsn'] ?? '0/0');
    if (stream) goal ??= (await ask(identify)).lsn;
    if (goal !== null && lsn >= goal) return true;
    const file =
      (await readdir(join(side, 'pg_wal')))
        .filter(each => SEGMENT.test(each))
        .sort()
        .at(-1) ?? '';
    if (file > furthest.file) Object.assign(furthest, { file, atMs: monotonicMs() });
    if (lsn > furthest.lsn) Object.assign(furthest, { lsn, atMs: monotonicMs() });
  }
  return false;
}
