// The agent's handle to its PostgreSQL server. It manages the postmaster process and the administrative connections,
// and delegates most operations to the other files of this folder.

import {
  type Lsn,
  PostgresError,
  type ReplicaServerReport,
  type ReplicationSlot,
  type ServerReport,
} from '@understudy/core/cluster';
import {
  DiskProbe,
  monotonicMs,
  openPostmasterPipe,
  type PostmasterPipe,
  pollUntil,
  trySignal,
  waitWhileProgressing,
} from '@understudy/os';
import { type Connection, type Endpoint, queryOnce, withConnection } from '../client/connection.ts';
import { ConnectionCache, type ConnectionCacheMode, type TimeLimit } from '../client/connection-cache.ts';
import { type Credentials, superuserLoginWithFallbacks } from '../client/credentials.ts';
import { pingServer } from '../client/ping.ts';
import { socketDirectory } from '../client/unix-socket.ts';
import { listUnsafeOptions } from '../config/command-line.ts';
import { planFileRepairs } from '../config/file-repairs.ts';
import { reconcileHbaRules } from '../config/managed-hba.ts';
import { findSettingsLowerThanOnPrimary } from '../config/recovery-settings.ts';
import {
  DURABILITY_SETTINGS,
  REPLICATION_ROLE,
  type ReplicationSettings,
  type ServerSettings,
  type Upstream,
} from '../config/settings.ts';
import { loadReplicationSettings, restoreManagedConfig, writeDefaultsFile } from '../config/settings-files.ts';
import { readSettingsReport, type SettingsReport } from '../config/settings-report.ts';
import type { ServerSpec } from '../config/spec.ts';
import type { SynchronousStandbyNames } from '../config/synchronous-names.ts';
import { readControlFile } from '../formats/control-file.ts';
import { hasDataDirectory } from '../formats/layout.ts';
import { readPostmasterPidFile } from '../formats/postmaster-pid.ts';
import { readLogicalSlotFiles } from '../formats/slot-files.ts';
import { readStoppedPrimaryTimeline } from '../formats/timeline-files.ts';
import type { PostgresProvider } from '../install/provider.ts';
import { queryDatabasesVersion } from './database-copies.ts';
import { fenceServer } from './fence.ts';
import {
  buildLogCollectorArgs,
  logFileInFormat,
  readLogSize,
  readLogTail,
  relinkDeletedLog,
  rotateLog,
} from './log-file.ts';
import { ManagedObjectReconciler } from './managed-roles.ts';
import { observeServer, type ServerObservation } from './observe.ts';
import {
  attachToPostmaster,
  findPostmaster,
  type Postmaster,
  type PostmasterExit,
  spawnPostmaster,
  waitForExit,
} from './postmaster.ts';
import { type PromotionResult, promoteServer, waitForPromotion } from './promote.ts';
import {
  refreshUpstreamPassfile,
  setAsyncStandbySlots,
  setSynchronousNames,
  setSynchronousNamesNoWait,
  setUpstream,
  setUpstreamNoWait,
  stopReceivingWal,
} from './replication.ts';
import type { RunningServer } from './running-server.ts';
import { advanceSlot, disconnectLogicalConsumers, dropSlot, ensureSlot, listSlots } from './slots.ts';
import { reconcileSnapshotExports } from './snapshot-exports.ts';
import { walEndsWithShutdownCheckpoint } from './standby-source.ts';
import { classifyStartFailure, FENCE_TIMEOUT_MS, prepareServerStart, type ServerStartRole } from './start.ts';
import { promoteBySignal, UnqueryableReplicaTracker } from './unqueryable-replica.ts';

export interface StopResult {
  /** False if the server had to be killed. */
  readonly clean: boolean;
}

const READY_POLL_MS = 10;
/** A new postmaster normally writes postmaster.pid well within this time. */
const PID_FILE_GRACE_MS = 1000;
const DISCONNECT_TIMEOUT_MS = 500;
/**
 * The timeout of the first attempt to connect to a starting server. The timeout doubles after each failed attempt, up
 * to the maximum.
 */
const MIN_CONNECT_TIMEOUT_MS = 1000;
const MAX_CONNECT_TIMEOUT_MS = 8000;

/**
 * Returns the next transaction ID as of the latest checkpoint, but only if that is an end-of-recovery or shutdown
 * checkpoint. The query recognizes these two kinds by a redo position that equals the checkpoint's own position
 * (CreateCheckPoint in xlog.c).
 */
const NEXT_XID_AT_START_SQL = `SELECT (split_part(next_xid, ':', 1)::numeric * 4294967296 + split_part(next_xid, ':', 2)::numeric)::text AS xid
  FROM pg_catalog.pg_control_checkpoint() WHERE redo_lsn = checkpoint_lsn`;

/**
 * Controls one PostgreSQL server, which runs as a child process. This class executes commands and makes no decisions.
 * Methods that change something must not be called concurrently, except `fence`, which may be called at any time.
 */
export class PostgresServer {
  #spec: ServerSpec;
  readonly disk: DiskProbe;
  readonly #onExit: (exit: PostmasterExit) => void;
  readonly #connections = new ConnectionCache();
  /** Separate connections for maintenance, which may block on catalog locks and must not delay observations. */
  readonly #maintenanceConnections = new ConnectionCache();
  #objectReconciler: ManagedObjectReconciler;
  #postmaster: Postmaster | null = null;
  /** Open after `killChildrenWithPostmaster`, until the postmaster exits. */
  #postmasterPipe: PostmasterPipe | null = null;
  /** Resolves when the children of the previous postmaster have been killed, if that was requested. */
  #childrenKilled: Promise<unknown> = Promise.resolve();
  #logOffset = 0;
  #spawnedPid: number | null = null;
  #spawnedAtMs = Number.NEGATIVE_INFINITY;
  /** Observes a replica through its files while the replica accepts no connections. */
  #unqueryableReplica: UnqueryableReplicaTracker;
  /** True if the postmaster of a replica responds to pings, but logins hang. See probeLogin. */
  #isLoginBlocked = false;
  #isShuttingDown = false;

  /** `onExit` is called as soon as a postmaster exits, including after `stop` or `fence`. */
  constructor(spec: ServerSpec, onExit: (exit: PostmasterExit) => void = () => undefined) {
    this.#spec = spec;
    this.#onExit = onExit;
    this.#objectReconciler = new ManagedObjectReconciler(spec.credentials);
    this.#unqueryableReplica = new UnqueryableReplicaTracker(spec.paths, this.#logOffset, false);
    const { memberDirectory, dataDirectory } = spec.paths;
    this.disk = new DiskProbe(memberDirectory, dataDirectory, spec.account);
  }

  get spec(): ServerSpec {
    return this.#spec;
  }

  /** Switches to these binaries at the next start. They must be of the same major version. */
  setProvider(provider: PostgresProvider): void {
    this.#spec = { ...this.#spec, provider };
  }

  /**
   * Replaces the credentials. They are applied by the next calls to reconcileManagedObjects and reconcileConfigFiles.
   */
  setCredentials(credentials: Credentials): void {
    this.#spec = { ...this.#spec, credentials };
    this.#objectReconciler = new ManagedObjectReconciler(credentials);
  }

  /** Writes the operator's PostgreSQL settings. They take effect at the next reload or start. */
  async changeDefaults(change: Partial<Pick<ServerSettings, 'operatorSettings' | 'slotWalKeepMb'>>): Promise<void> {
    const { account, paths, provider, settings } = this.#spec;
    this.#spec = { ...this.#spec, settings: { ...settings, ...change } };
    if (!(await hasDataDirectory(paths, provider))) return;
    await writeDefaultsFile(account, paths.dataDirectory, this.#spec.settings);
  }

  /** The PID of the postmaster that this object started or attached to, or null if none is running. */
  get pid(): number | null {
    return this.#postmaster?.pid ?? null;
  }

  /**
   * The endpoint for superuser access from this machine. It prefers the Unix socket in the member directory, where peer
   * authentication works even if the passwords were changed (see withManagedHbaRules), and falls back to TCP.
   */
  get endpoint(): Endpoint {
    const { credentials, paths, settings } = this.spec;
    const { fallbacks, ...agent } = superuserLoginWithFallbacks(credentials);
    const host = this.#tcpHost;
    const socketDir = socketDirectory(paths.memberDirectory);
    if (socketDir === null) return { host, port: settings.port, ...agent, fallbacks };
    const tcpLogins = [agent, ...fallbacks].map(login => ({ ...login, host }));
    return {
      host: socketDir,
      port: settings.port,
      ...agent,
      fallbacks: [...fallbacks, ...tcpLogins],
    };
  }

  get #tcpHost(): string {
    const { listenAddress } = this.spec.settings;
    return listenAddress === '0.0.0.0' || listenAddress === '*' ? '127.0.0.1' : listenAddress;
  }

  /**
   * Attaches to a postmaster that an earlier agent left running in the data directory. Returns false if there is none.
   * Throws `data-directory-foreign` or `data-directory-version`.
   */
  async attachIfRunning(): Promise<boolean> {
    if (this.#postmaster) return true;
    if (!(await hasDataDirectory(this.spec.paths, this.spec.provider))) return false;
    const postmasterProcess = await findPostmaster(this.spec.paths.dataDirectory);
    if (!postmasterProcess) return false;
    this.#attach(attachToPostmaster(postmasterProcess), false);
    return true;
  }

  /**
   * Starts the postmaster, and returns as soon as the process runs; use waitUntilReady to wait for connections. Orphans
   * of an earlier postmaster are killed first. Throws `already-running`, `not-running` (no data directory),
   * `standby-data-directory` or `start-failed`.
   */
  async start(startRole: ServerStartRole): Promise<void> {
    const { paths, provider, account } = this.spec;
    if (await this.attachIfRunning())
      throw new PostgresError('already-running', `a postmaster (${this.pid}) already runs in ${paths.dataDirectory}`);
    if (!(await hasDataDirectory(paths, provider)))
      throw new PostgresError('not-running', `there is no data directory ${paths.dataDirectory}`);
    await this.#childrenKilled;
    const startupArgs = await prepareServerStart(this.spec, startRole);
    this.#logOffset = await readLogSize(paths.logFile);
    const postmaster = await spawnPostmaster(provider, account, paths, [
      ...startupArgs,
      ...buildLogCollectorArgs(paths.logFile, this.spec.settings.logFormat),
    ]);
    this.#spawnedPid = postmaster.pid;
    this.#spawnedAtMs = monotonicMs();
    this.#attach(postmaster, startRole.role === 'replica' && startRole.upstream === null);
  }

  /**
   * Waits until a query on a new connection succeeds. Throws `start-failed` or `port-in-use`, with the log tail as
   * detail, if the postmaster exits. Throws `start-timeout` after `timeoutMs`, in which case the postmaster keeps
   * starting.
   */
  async waitUntilReady(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const { dataDirectory } = this.spec.paths;
    const postmaster = this.#requirePostmaster();
    // The timeout grows with each attempt, because an overloaded machine may never respond within the shortest one.
    let connectTimeoutMs = MIN_CONNECT_TIMEOUT_MS;
    const ready = await pollUntil(
      async () => {
        if (this.#postmaster !== postmaster) throw await this.describeStartFailure();
        const file = await readPostmasterPidFile(dataDirectory);
        if (file?.pid !== postmaster.pid || file.status !== 'ready') return null;
        return await queryOnce(this.endpoint, { timeoutMs: connectTimeoutMs }, 'SELECT 1').then(
          () => true,
          () => {
            connectTimeoutMs = Math.min(connectTimeoutMs * 2, MAX_CONNECT_TIMEOUT_MS);
            return null;
          },
        );
      },
      { intervalMs: READY_POLL_MS, timeoutMs, ...(signal ? { signal } : {}) },
    );
    if (ready === null)
      throw new PostgresError('start-timeout', `PostgreSQL took no connections within ${timeoutMs} ms`, {
        detail: await this.readLogTail(),
      });
  }

  /**
   * Returns false if logins hang (see probeLogin), or if postmaster.pid shows that this postmaster is not ready.
   * If that file is missing or has another PID, returns false only right after the start. The method reads the file
   * instead of trying to connect, because a starting server forks a process for every connection attempt.
   */
  async acceptsConnections(): Promise<boolean> {
    if (this.#isLoginBlocked) return false;
    const file = await readPostmasterPidFile(this.spec.paths.dataDirectory);
    if (file?.pid === this.pid) return file.status === 'ready';
    return monotonicMs() - this.#spawnedAtMs > PID_FILE_GRACE_MS;
  }

  /**
   * Checks whether logins hang, and updates `isLoginBlocked`. Call this when the agent has not yet managed to query the
   * server and cannot log in. Repeat the call until a login succeeds.
   *
   * A replica replays its primary's exclusive locks. If VACUUM FULL, for example, locks a catalog that logins read, all
   * logins on the replica block until the locking transaction ends. If the primary is lost meanwhile, they block until
   * the replica is promoted. isUnqueryableReplica returns true during that time.
   */
  async probeLogin(timeoutMs: number): Promise<void> {
    const didRespond = await queryOnce(this.endpoint, { timeoutMs }, 'SELECT 1').then(
      () => true,
      // A rejected login still shows that logins do not hang.
      (error: unknown) =>
        error instanceof PostgresError && (error.code === 'authentication-failed' || error.code === 'query-failed'),
    );
    this.#isLoginBlocked =
      !didRespond && (await this.#unqueryableReplica.isConsistent()) && (await this.ping(timeoutMs));
  }

  /** Returns a symptom if the server cannot finish its start, because a part of its own WAL is missing. */
  async findMissingWal(): Promise<string | null> {
    return await this.#unqueryableReplica.findMissingWal();
  }

  /** True if the running postmaster was started by someone else, such as an earlier agent. */
  get isAttached(): boolean {
    return this.pid !== null && this.pid !== this.#spawnedPid;
  }

  /** True if `stop` has asked the last postmaster to shut down. */
  get isShuttingDown(): boolean {
    return this.#isShuttingDown;
  }

  get isLoginBlocked(): boolean {
    return this.#isLoginBlocked;
  }

  /**
   * True if the server is a replica that has reached a consistent recovery state but accepts no connections; see
   * UnqueryableReplicaTracker. This is also briefly true during a normal start, just before a replica accepts
   * connections.
   */
  async isUnqueryableReplica(): Promise<boolean> {
    if (await this.acceptsConnections()) return false;
    this.#requirePostmaster();
    return await this.#unqueryableReplica.isConsistent();
  }

  /** Reports the state of a replica that accepts no connections, from its files. */
  async observeUnqueryableReplica(): Promise<ReplicaServerReport | Extract<ServerReport, { kind: 'starting' }>> {
    this.#requirePostmaster();
    return await this.#unqueryableReplica.observe();
  }

  /**
   * Requests a fast shutdown (SIGINT), which ends all sessions and lets a primary send its remaining WAL to the
   * replicas. Fences the server once it has made no progress for `timeoutMs`. Calls `onWait` several times a second.
   */
  async stop(timeoutMs: number, onWait?: () => void): Promise<StopResult> {
    const postmaster = this.#postmaster;
    if (!postmaster) return { clean: true };
    // If this fails, the consumers can only delay the shutdown until the timeout.
    await this.#withConnection(DISCONNECT_TIMEOUT_MS, disconnectLogicalConsumers).catch(() => undefined);
    trySignal(postmaster.pid, 'SIGINT');
    this.#isShuttingDown = true;
    if (await waitWhileProgressing(postmaster.pid, postmaster.exited, timeoutMs, onWait)) return { clean: true };
    await this.fence();
    return { clean: false };
  }

  /**
   * Kills the postmaster and all its children, including orphans of a postmaster that is already dead. Returns the
   * number of processes killed. Throws `fence-incomplete`.
   */
  async fence(): Promise<number> {
    const killed = await fenceServer(this.spec.paths.dataDirectory, FENCE_TIMEOUT_MS);
    // The processes are found by their directory, which may have been moved. An immediate shutdown ends them all too.
    if (this.#postmaster && killed === 0) trySignal(this.#postmaster.pid, 'SIGQUIT');
    if (this.#postmaster) await waitForExit(this.#postmaster, FENCE_TIMEOUT_MS);
    return killed;
  }

  /**
   * If the running postmaster dies, its children are killed before they can react to that. Throws
   * `not-running` and the errors of openPostmasterPipe.
   */
  killChildrenWithPostmaster(): void {
    this.#postmasterPipe ??= openPostmasterPipe(this.#requirePostmaster().pid);
  }

  /** True if the postmaster responds to a new connection within `timeoutMs`. No login is attempted. */
  async ping(timeoutMs: number): Promise<boolean> {
    return await pingServer({ host: this.#tcpHost, port: this.spec.settings.port }, timeoutMs);
  }

  /**
   * Restores the HBA rules that login and failover depend on, and reloads the server if needed. Also
   * updates the password used for streaming, and whether snapshots may be exported. Returns descriptions
   * of the restored rules.
   */
  async reconcileConfigFiles(): Promise<readonly string[]> {
    const changed =
      (await reconcileHbaRules(this.#spec)) === 'changed' ? ['the rules of its own roles in pg_hba.conf'] : [];
    if (changed.length > 0 && this.#postmaster) this.reload();
    await refreshUpstreamPassfile(this.#spec);
    await reconcileSnapshotExports(this.#spec, true);
    return changed;
  }

  /**
   * Returns the running server's role, WAL positions and replication state. Only the `fresh` cache mode shows that the
   * server accepts new connections. Through a `cached` connection, the server looks healthy even if a signal has
   * stopped its postmaster. Throws `not-running`, `server-unresponsive` and the other errors of withConnection.
   */
  async observe(timeoutMs: number, cacheMode: ConnectionCacheMode = 'fresh'): Promise<ServerObservation> {
    this.#requirePostmaster();
    const { paths, provider } = this.spec;
    return await this.#connections.use(this.endpoint, cacheMode, timeoutMs, connection =>
      observeServer(connection, paths.dataDirectory, provider.version.major),
    );
  }

  /**
   * Reports the state of a server that is not running, from its files. Throws `data-directory-foreign`,
   * `data-directory-version` or `data-directory-corrupt`.
   */
  async observeStoppedServer(): Promise<Extract<ServerReport, { kind: 'absent' | 'stopped' }>> {
    const { paths, provider } = this.spec;
    if (!(await hasDataDirectory(paths, provider))) return { kind: 'absent' };
    const { state, timeline: checkpointTimeline, checkpointLsn } = await readControlFile(paths.dataDirectory);
    const wasPrimary =
      state === 'in-production' || state === 'shut-down' || state === 'shutting-down' || state === 'in-crash-recovery';
    const timeline = wasPrimary
      ? await readStoppedPrimaryTimeline(paths.dataDirectory, checkpointTimeline)
      : checkpointTimeline;
    const cleanShutdown = state === 'shut-down';
    // A switchover goes on without slots that cannot be read. The alarm `slot-handover-impossible` has given the cause
    // while the server ran, and the new primary reports the slots as lost.
    const logicalSlotFiles = cleanShutdown ? await readLogicalSlotFiles(paths.dataDirectory).catch(() => null) : null;
    // The server may have loaded an edit after its last observation. Unreadable files must not prevent this report.
    const repairs = wasPrimary && !cleanShutdown ? await planFileRepairs(this.spec).catch(() => []) : [];
    // A server that was started by hand during a pause is never observed.
    const options = wasPrimary && !cleanShutdown ? await listUnsafeOptions(paths.dataDirectory) : [];
    const suspectSettings = DURABILITY_SETTINGS.filter(
      name => options.includes(name) || repairs.some(({ names }) => names.includes(name)),
    );
    return {
      kind: 'stopped',
      cleanShutdown,
      timeline,
      checkpointLsn,
      crashed: !cleanShutdown && state !== 'shut-down-in-recovery',
      ...(suspectSettings.length > 0 && { suspectSettings }),
      ...(logicalSlotFiles ? { logicalSlotFiles } : {}),
    };
  }

  /**
   * Returns the system identifier in decimal, whether or not the server is running. Throws `data-directory-corrupt`.
   */
  async systemId(): Promise<string> {
    return (await readControlFile(this.spec.paths.dataDirectory)).systemId;
  }

  /**
   * Promotes a replica that has stopped receiving WAL, and resolves when the server accepts writes. `timeline` is the
   * number of the new timeline, or null to let PostgreSQL choose. This also works for a replica that accepts no
   * connections yet. There is no timeout. Aborting `signal` ends the wait, but not the promotion.
   */
  async promote(timeline: number | null, signal: AbortSignal): Promise<PromotionResult> {
    const result = (await this.isUnqueryableReplica())
      ? await this.#promoteUnqueryable(timeline, signal)
      : await promoteServer(this.spec, this.#asRunningServer(), timeline, signal);
    // The promotion has succeeded in any case, and `reconcileConfigFiles` tries again.
    await reconcileSnapshotExports(this.spec, true).catch(() => undefined);
    return result;
  }

  /**
   * Promotes a replica that accepts no connections, through the `promote` file. The result's `xidBoundary` is null,
   * because the replica cannot be queried before the promotion.
   */
  async #promoteUnqueryable(timeline: number | null, signal: AbortSignal): Promise<PromotionResult> {
    const { account, paths } = this.spec;
    const report = await this.observeUnqueryableReplica();
    if (report.kind !== 'replica')
      throw new PostgresError('server-not-accepting', 'a closed replica is promoted only when it follows nobody');
    await promoteBySignal(account, paths.dataDirectory, this.#requirePostmaster().pid, {
      currentTimeline: report.timeline,
      targetTimeline: timeline,
    });
    await this.waitUntilReady(Number.POSITIVE_INFINITY, signal);
    this.#isLoginBlocked = false;
    const promotionResult = await waitForPromotion(this.#asRunningServer(), paths.dataDirectory, timeline, signal);
    return { ...promotionResult, xidBoundary: null };
  }

  /**
   * Makes the replica stream from `upstream`, and waits until the setting is loaded. If the replica accepts no
   * connections, it cannot be queried, so this returns right after the reload signal.
   */
  async streamFrom(upstream: Upstream, timeoutMs: number): Promise<void> {
    this.#unqueryableReplica.markMayReceiveWal();
    if (await this.isUnqueryableReplica()) return await setUpstreamNoWait(this.spec, this.#asRunningServer(), upstream);
    await setUpstream(this.spec, this.#asRunningServer(), upstream, timeoutMs);
  }

  /**
   * Stops the server from receiving WAL, and resolves when that is certain. Throws `isolate-timeout` once the server
   * has made no progress for `timeoutMs`, `not-running`, and the signal's reason.
   */
  async stopReceivingWal(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const stalled = new AbortController();
    const limit = signal ? AbortSignal.any([signal, stalled.signal]) : stalled.signal;
    const isolation = stopReceivingWal(this.spec, this.#asRunningServer(), limit);
    if (await waitWhileProgressing(this.#requirePostmaster().pid, isolation, timeoutMs)) return;
    stalled.abort();
    // A write that waits for the disk must not overtake the caller's next one.
    await isolation.catch(() => undefined);
    throw new PostgresError('isolate-timeout', `the server made no progress for ${timeoutMs} ms`);
  }

  /**
   * Resumes replay if a user has paused it. PostgreSQL also pauses replay by itself when a setting such as
   * max_connections is lower than on the primary. Such a pause is left alone, because resuming would shut the server
   * down.
   */
  async resumeReplay(timeoutMs: number): Promise<void> {
    const { dataDirectory } = this.spec.paths;
    await this.#withConnection(timeoutMs, async connection => {
      const [rows] = await connection.query(
        'SELECT pg_catalog.pg_is_wal_replay_paused() AS paused WHERE pg_catalog.pg_is_in_recovery()',
      );
      if (rows?.[0]?.['paused'] !== 't' || (await findSettingsLowerThanOnPrimary(connection, dataDirectory)).length > 0)
        return;
      await connection.query('SELECT pg_catalog.pg_wal_replay_resume()');
    });
  }

  /**
   * Sets the standbys that commits wait for, and resolves when the change is in effect. Throws `settings-not-in-force`.
   */
  async setSynchronousNames(names: SynchronousStandbyNames, timeoutMs: number): Promise<void> {
    await setSynchronousNames(this.spec, this.#asRunningServer(), names, timeoutMs);
  }

  /** Durably sets the standbys that commits wait for and reloads, without waiting for the change to take effect. */
  async setSynchronousNamesNoWait(names: SynchronousStandbyNames): Promise<void> {
    await setSynchronousNamesNoWait(this.spec, this.#asRunningServer(), names);
  }

  /** Makes logical consumers wait for these physical slots, on a primary whose commits wait for no standby. */
  async setAsyncStandbySlots(slots: readonly string[]): Promise<void> {
    await setAsyncStandbySlots(this.spec, this.#asRunningServer(), slots);
  }

  /**
   * Returns the replication settings that were last written, whether or not they are in effect. An edited file is
   * restored first. Throws file system errors.
   */
  async readReplicationSettings(): Promise<ReplicationSettings> {
    await restoreManagedConfig(this.spec);
    return await loadReplicationSettings(this.spec.paths.dataDirectory);
  }

  /** Makes the postmaster reload its configuration files and certificates. */
  reload(): void {
    trySignal(this.#requirePostmaster().pid, 'SIGHUP');
  }

  /** Forces a checkpoint. Used after a promotion, so that a restart sees the new timeline. */
  async checkpoint(timeoutMs: number): Promise<void> {
    await this.#withConnection(timeoutMs, connection => connection.query('CHECKPOINT'));
  }

  /** See `queryDatabasesVersion`. */
  async readDatabasesVersion(timeoutMs: number): Promise<string> {
    return await this.#maintenanceConnections.use(this.endpoint, 'cached', timeoutMs, queryDatabasesVersion);
  }

  /**
   * Returns the first transaction ID that this primary assigned after it was started. The ID is read from the latest
   * checkpoint, so the result is null once the server has made a regular checkpoint.
   */
  async readFirstXidAfterStart(timeoutMs: number): Promise<string | null> {
    return await this.#withConnection(
      timeoutMs,
      async connection => (await connection.query(NEXT_XID_AT_START_SQL))[0]?.[0]?.['xid'] ?? null,
    );
  }

  /** Returns what the member's report says about the settings, and the wall-clock time of their last reload. */
  async readSettingsReport(timeoutMs: number): Promise<SettingsReport> {
    return await this.#withConnection(timeoutMs, readSettingsReport);
  }

  /**
   * True if this replica's WAL ends with the checkpoint of a clean shutdown. Null while it has not replayed everything.
   */
  async walEndsWithShutdownCheckpoint(timeoutMs: number): Promise<boolean | null> {
    this.#requirePostmaster();
    return await withConnection(this.endpoint, { timeoutMs }, walEndsWithShutdownCheckpoint);
  }

  /** Repairs Understudy's roles, database and functions on a primary. Returns descriptions of what was restored. */
  async reconcileManagedObjects(timeoutMs: number): Promise<readonly string[]> {
    this.#requirePostmaster();
    const { credentials } = this.#spec;
    const { endpoint } = this;
    // If the agent role cannot log in, the replication role can still call restore_agent().
    const replicationLogin = { user: REPLICATION_ROLE, password: credentials.replication };
    const withFallback: Endpoint = { ...endpoint, fallbacks: [...(endpoint.fallbacks ?? []), replicationLogin] };
    const reconcile = (connection: Connection): ReturnType<ManagedObjectReconciler['reconcile']> =>
      this.#objectReconciler.reconcile(connection);
    const { restored, needsReconnect } = await this.#maintenanceConnections
      .use(withFallback, 'cached', timeoutMs, reconcile)
      .catch((error: unknown) => {
        // If all passwords were changed before this server became the primary, every login fails. A monitoring
        // connection that was opened earlier is still authenticated, so use that connection for the repair.
        if (
          !(
            error instanceof PostgresError &&
            error.code === 'authentication-failed' &&
            this.#connections.hasOpenConnection
          )
        )
          throw error;
        return this.#connections.use(this.endpoint, 'cached', timeoutMs, reconcile);
      });
    if (needsReconnect) this.#maintenanceConnections.closeIdle();
    return restored;
  }

  /** Runs `use` on a cached connection that observations never wait for. Throws `not-running` and connection errors. */
  async withMaintenanceConnection<T>(timeoutMs: number, use: (connection: Connection) => Promise<T>): Promise<T> {
    this.#requirePostmaster();
    return await this.#maintenanceConnections.use(this.endpoint, 'cached', timeoutMs, use);
  }

  /** Creates a physical replication slot unless it exists. A slot that has lost its WAL is recreated. */
  async ensureSlot(name: string, timeoutMs: number): Promise<void> {
    await this.#withConnection(timeoutMs, connection => ensureSlot(connection, name));
  }

  async advanceSlot(name: string, to: Lsn, timeoutMs: number): Promise<void> {
    await this.#withConnection(timeoutMs, connection => advanceSlot(connection, name, to));
  }

  async dropSlot(name: string, timeoutMs: number): Promise<void> {
    await this.#withConnection(timeoutMs, connection => dropSlot(connection, name));
  }

  async listSlots(timeoutMs: number): Promise<readonly ReplicationSlot[]> {
    return await this.#withConnection(timeoutMs, connection => listSlots(connection, this.spec.provider.version.major));
  }

  /**
   * Rotates the log if it exceeds its size limit. If the log was deleted while the server is running, first links its
   * path to the file that the server still writes (see relinkDeletedLog). Call this periodically.
   */
  async rotateLog(): Promise<void> {
    const { logFile } = this.spec.paths;
    const { logFormat } = this.spec.settings;
    if (logFormat !== 'stderr') await rotateLog(logFileInFormat(logFile, logFormat));
    else if (this.pid !== null) await relinkDeletedLog(logFile, this.pid);
    await rotateLog(logFile);
  }

  /** Returns the end of what was logged since the last start. */
  async readLogTail(): Promise<string> {
    return await readLogTail(this.spec.paths.logFile, this.#logOffset);
  }

  #attach(postmaster: Postmaster, isIsolated: boolean): void {
    this.#postmaster = postmaster;
    this.#isShuttingDown = false;
    const unqueryableReplica = new UnqueryableReplicaTracker(this.spec.paths, this.#logOffset, isIsolated);
    this.#unqueryableReplica = unqueryableReplica;
    this.#isLoginBlocked = false;
    void postmaster.exited.then(exit => {
      const pipe = this.#postmasterPipe;
      this.#postmasterPipe = null;
      // A failure is left to the next start, which kills the children again.
      if (pipe)
        this.#childrenKilled = fenceServer(this.spec.paths.dataDirectory, FENCE_TIMEOUT_MS).then(
          pipe.close,
          pipe.close,
        );
      unqueryableReplica.markMayReceiveWal();
      if (this.#postmaster === postmaster) this.#postmaster = null;
      this.#connections.closeIdle();
      this.#maintenanceConnections.closeIdle();
      this.#onExit(exit);
    });
  }

  #requirePostmaster(): Postmaster {
    if (!this.#postmaster)
      throw new PostgresError('not-running', `no postmaster is running in ${this.spec.paths.dataDirectory}`);
    return this.#postmaster;
  }

  #asRunningServer(): RunningServer {
    this.#requirePostmaster();
    return {
      withConnection: async (limit, use) => {
        this.#requirePostmaster();
        return await this.#withConnection(limit, use);
      },
      reload: () => this.reload(),
    };
  }

  async #withConnection<T>(limit: TimeLimit, use: (connection: Connection) => Promise<T>): Promise<T> {
    return await this.#connections.use(this.endpoint, 'cached', limit, use);
  }

  /** Returns an error that explains, from the log, why the postmaster exited during startup. */
  async describeStartFailure(): Promise<PostgresError> {
    return classifyStartFailure(this.spec.settings.port, await this.readLogTail().catch(() => ''));
  }
}
