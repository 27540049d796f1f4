// Changes a server's replication settings: its upstream and its synchronous_standby_names. Failover safety depends on
// these changes, so most functions here wait until the change is verifiably in effect.
//
// synchronous_standby_names is called "blocked" when it lists only a standby that never exists, so that no commit can
// be acknowledged.

import { PostgresError } from '@understudy/core/cluster';
import { monotonicMs, pollUntil, signalIfRunning } from '@understudy/os';
import type { QueryRow } from '../client/connection.ts';
import { STAT_ACTIVITY_SQL, STAT_REPLICATION_SQL } from '../client/stat-functions.ts';
import { restoreIncludes } from '../config/file-repairs.ts';
import { passfilePath, removePassfiles, updatePassfile, writePassfile } from '../config/passfile.ts';
import { primaryConninfo, type ReplicationSettings, type Upstream } from '../config/settings.ts';
import {
  buildManagedConfigInputs,
  fsyncManagedConfig,
  loadReplicationSettings,
  writeManagedConfigWithoutFsync,
  writeManagedSettingsFiles,
} from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import {
  haveWalSendersLoadedStandbyNames,
  renderSynchronousStandbyNames,
  type SynchronousStandbyNames,
} from '../config/synchronous-names.ts';
import { readSender } from './observe.ts';
import { queryDuringRecovery, type RunningServer } from './running-server.ts';
import { waitUntilSyncRepEnforced } from './sync-commit-check.ts';

const POLL_MS = 5;

/**
 * Writes all settings files of a stopped server, and creates or deletes the streaming password file to match. Takes
 * effect at the next start.
 */
export async function writeReplicationSettings(spec: ServerSpec, replication: ReplicationSettings): Promise<void> {
  await writeSettingsAndPassfile(writeManagedSettingsFiles, spec, replication);
}

/**
 * Like writeReplicationSettings, but for a running server: it rewrites only understudy.conf, without fsync. Takes
 * effect at the next reload.
 */
async function updateRunningReplicationSettings(spec: ServerSpec, replication: ReplicationSettings): Promise<void> {
  await Promise.all([
    writeSettingsAndPassfile(writeManagedConfigWithoutFsync, spec, replication),
    restoreIncludes(spec),
  ]);
}

async function writeSettingsAndPassfile(
  write: typeof writeManagedSettingsFiles,
  spec: ServerSpec,
  replication: ReplicationSettings,
): Promise<void> {
  const { account, paths } = spec;
  const { upstream } = replication;
  if (upstream)
    await writePassfile(account, paths.passfileDirectory, upstream.applicationName, streamingPassword(spec, upstream));
  else await removePassfiles(paths.passfileDirectory);
  await write(buildManagedConfigInputs(spec, replication));
}

/** Updates a replica's password file, so that its next connection to the upstream uses the current password. */
export async function refreshUpstreamPassfile(spec: ServerSpec): Promise<void> {
  const { upstream } = await loadReplicationSettings(spec.paths.dataDirectory);
  if (upstream) await updatePassfile(spec.account, upstreamPassfile(spec, upstream), streamingPassword(spec, upstream));
}

function streamingPassword({ credentials }: ServerSpec, { source }: Upstream): string {
  return source ? (credentials.source ?? credentials.replication) : credentials.replication;
}

function upstreamPassfile({ paths }: ServerSpec, upstream: Upstream | null): string {
  return passfilePath(paths.passfileDirectory, upstream?.applicationName ?? 'none');
}

/**
 * Makes a running replica stream from this upstream, and sets its synchronous_standby_names to blocked. Resolves when
 * the postmaster has loaded the settings; the walreceiver then connects and retries by itself. Throws
 * `settings-not-in-force`.
 */
export async function setUpstream(
  spec: ServerSpec,
  running: RunningServer,
  upstream: Upstream,
  timeoutMs: number,
): Promise<void> {
  await setUpstreamNoWait(spec, running, upstream);
  const expected = primaryConninfo(upstream, upstreamPassfile(spec, upstream), spec.settings.tlsDirectory);
  await pollServerUntil(
    running,
    timeoutMs,
    "SELECT pg_catalog.current_setting('primary_conninfo') AS conninfo",
    rows => rows[0]?.[0]?.['conninfo'] === expected,
    `follow ${upstream.host}:${upstream.port}`,
  );
}

/**
 * Like `setUpstream`, but does not wait for the change to take effect. Used for a server that accepts no connections.
 */
export async function setUpstreamNoWait(
  spec: ServerSpec,
  running: Pick<RunningServer, 'reload'>,
  upstream: Upstream,
): Promise<void> {
  await updateRunningReplicationSettings(spec, { synchronousNames: { kind: 'blocked' }, upstream });
  running.reload();
}

const WAL_RECEIVERS_SQL = `SELECT pg_catalog.current_setting('primary_conninfo') AS conninfo;
  SELECT pid FROM ${STAT_ACTIVITY_SQL} WHERE backend_type = 'walreceiver'`;

/**
 * Guarantees that a running server receives no more WAL.
 *
 * The streaming password is deleted first, so that no new walreceiver can connect. The function then waits until every
 * existing walreceiver has exited. It checks pg_stat_activity, which unlike pg_stat_wal_receiver also shows a
 * walreceiver that is still connecting.
 *
 * The startup process would stop the walreceiver only when it next needs WAL, which a backlog or an apply delay can put
 * off for long. This function therefore terminates the walreceiver, as ShutdownWalRcv would.
 *
 * @throws The signal's reason, or `not-running`. Nothing is guaranteed then, and the caller must fence the server.
 */
export async function stopReceivingWal(spec: ServerSpec, running: RunningServer, signal: AbortSignal): Promise<void> {
  await updateRunningReplicationSettings(spec, { synchronousNames: { kind: 'blocked' }, upstream: null });
  running.reload();
  const isIsolated = async (): Promise<true | null> => {
    const [settings, receivers = []] = await queryDuringRecovery(running, WAL_RECEIVERS_SQL, signal);
    if (settings?.[0]?.['conninfo'] !== '') return null;
    for (const { pid } of receivers) terminate(Number(pid));
    return receivers.length === 0 ? true : null;
  };
  await pollUntil(isIsolated, { intervalMs: POLL_MS, timeoutMs: Number.POSITIVE_INFINITY, signal });
}

function terminate(pid: number): void {
  signalIfRunning(pid, 'SIGTERM');
  // A suspended process would not handle the first signal.
  signalIfRunning(pid, 'SIGCONT');
}

const SYNC_STATE_SQL = `SELECT pg_catalog.current_setting('synchronous_standby_names') AS names, pg_catalog.pg_is_in_recovery() AS in_recovery;
  SELECT application_name, w.state, sync_priority FROM ${STAT_REPLICATION_SQL} LIMIT 200`;

/**
 * Sets synchronous_standby_names. Resolves only when the postmaster and every walsender have loaded the value. On a
 * replica only the postmaster matters, because no commits wait on a replica's walsenders.
 *
 * When the setting was empty before, PostgreSQL can show the new value for a while before enforcing it. In that case
 * this function first sets the blocked value, checks that a test commit waits, and only then sets `names`. A server
 * that shows real standby names is therefore already enforcing them. Throws `settings-not-in-force`.
 */
export async function setSynchronousNames(
  spec: ServerSpec,
  running: RunningServer,
  names: SynchronousStandbyNames,
  timeoutMs: number,
): Promise<void> {
  const { synchronousNames: previousNames } = await loadReplicationSettings(spec.paths.dataDirectory);
  const [[row] = []] = await running.withConnection(timeoutMs, connection => connection.query(SYNC_STATE_SQL));
  // Another file may have overridden the value that was written.
  const wasEmpty = previousNames.kind === 'none' || row?.['names'] === '';
  // Also run the check when going from blocked to real names. An earlier call may have set the blocked value and then
  // timed out before it saw its test commit wait.
  if (wasEmpty ? names.kind !== 'none' : previousNames.kind === 'blocked' && names.kind === 'quorum') {
    await applySynchronousNames(spec, running, { kind: 'blocked' }, timeoutMs);
    await waitUntilSyncRepEnforced(running, timeoutMs);
  }
  await applySynchronousNames(spec, running, names, timeoutMs);
}

async function applySynchronousNames(
  spec: ServerSpec,
  running: RunningServer,
  names: SynchronousStandbyNames,
  timeoutMs: number,
): Promise<void> {
  await setSynchronousNamesNoWait(spec, running, names);
  const expected = renderSynchronousStandbyNames(names);
  const isInEffect = ([setting, senders]: readonly (readonly QueryRow[])[]): boolean => {
    const row = setting?.[0];
    if (row?.['names'] !== expected) return false;
    return row['in_recovery'] === 't' || haveWalSendersLoadedStandbyNames(expected, (senders ?? []).map(readSender));
  };
  await pollServerUntil(
    running,
    timeoutMs,
    SYNC_STATE_SQL,
    isInEffect,
    `set synchronous_standby_names to '${expected}'`,
  );
}

/**
 * Sets synchronous_standby_names without waiting for the value to take effect. Use this only on a server whose commits
 * stay blocked until the new value is loaded. The configuration file is fsynced before the reload, so that after a
 * machine crash the file still names the standbys that acknowledged the last commits.
 */
export async function setSynchronousNamesNoWait(
  spec: ServerSpec,
  running: RunningServer,
  names: SynchronousStandbyNames,
): Promise<void> {
  const { upstream } = await loadReplicationSettings(spec.paths.dataDirectory);
  await updateRunningReplicationSettings(spec, { synchronousNames: names, upstream });
  await fsyncManagedConfig(spec.paths.dataDirectory);
  running.reload();
}

/** Sets synchronized_standby_slots on a primary whose commits wait for no standby. Does not wait for the reload. */
export async function setAsyncStandbySlots(
  spec: ServerSpec,
  running: Pick<RunningServer, 'reload'>,
  asyncStandbySlots: readonly string[],
): Promise<void> {
  const replication = await loadReplicationSettings(spec.paths.dataDirectory);
  await updateRunningReplicationSettings(spec, { ...replication, asyncStandbySlots });
  await fsyncManagedConfig(spec.paths.dataDirectory);
  running.reload();
}

/**
 * Polls a query until `isDone` accepts its result. If a backend shows a new setting, the postmaster has loaded that
 * setting too. A new backend inherits the postmaster's settings, and the postmaster signals existing backends only
 * after its own reload (process_pm_reload_request in postmaster.c).
 */
async function pollServerUntil(
  running: RunningServer,
  timeoutMs: number,
  sql: string,
  isDone: (rows: readonly (readonly QueryRow[])[]) => boolean,
  actionDescription: string,
): Promise<void> {
  const deadlineAtMs = monotonicMs() + timeoutMs;
  let lastError: unknown;
  const done = await pollUntil(
    async () => {
      try {
        const rows = await running.withConnection(Math.max(1, deadlineAtMs - monotonicMs()), connection =>
          connection.query(sql),
        );
        return isDone(rows) ? true : null;
      } catch (error) {
        lastError = error;
        return null;
      }
    },
    { intervalMs: POLL_MS, timeoutMs },
  );
  if (done === null)
    throw new PostgresError(
      'settings-not-in-force',
      `could not ${actionDescription} within ${timeoutMs} ms`,
      lastError === undefined ? {} : { cause: lastError },
    );
}
