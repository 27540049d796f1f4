// The supervisor behind `understudy up`: runs a whole cluster on one machine. It holds the store, serves the HTTP API,
// and keeps the agents, the proxy and the archiver running as child processes.

import { rm } from 'node:fs/promises';
import {
  type ClusterState,
  type MemberId,
  type MemberSpec,
  type Settings,
  type StoreListener,
  UnderstudyError,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { type ApiServer, createApi, serveApi } from '../api/index.ts';
import type { StatusDocument } from '../api/types.ts';
import { type AdoptedServer, readAdoptedServerFile } from '../cluster-dir/adopted-server.ts';
import { stopOrphanedServers, stopServersInDirectories } from '../cluster-dir/orphans.ts';
import { COPIED_BINARIES_DIRECTORY, memberDirectory } from '../cluster-dir/paths.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { removeRuntimeFile, writeRuntimeFile } from '../cluster-dir/runtime-file.ts';
import { listRouterCertificatePaths, loadRouterTls } from '../cluster-dir/tls.ts';
import { OperationRunner } from '../operations/operation-runner.ts';
import { validateSettings } from '../postgres/config/validate.ts';
import { buildArchiverOptions, selectServersToArchiveFrom } from '../provision/archive-config.ts';
import { describeRecoveredData } from '../provision/origin.ts';
import { type PreparedCluster, requireValidPostgresSettings } from '../provision/prepare-cluster.ts';
import { buildServerDefaults } from '../provision/server-defaults.ts';
import { readStandbySourcePassword } from '../provision/standby-source.ts';
import type { ReloadCause } from '../settings/reloads.ts';
import { ClusterView } from '../status/cluster-view.ts';
import { EventLog } from '../status/event-log.ts';
import { isStandbyClusterHealthyIgnoringSource } from '../status/standby-status.ts';
import { sleep } from '../waiting.ts';
import { PostgresSettingsReloader } from './postgres-reloader.ts';
import { ArchiverProcess } from './processes/archiver-process.ts';
import { createUnsavedEvent, MemberProcess } from './processes/member-process.ts';
import { ProxyProcess, STARTING_ROUTER_STATUS } from './processes/proxy-process.ts';
import { ProgressReporter } from './progress-reporter.ts';
import { buildProxyOptions } from './proxy-options.ts';
import { RouterSettingsReloader } from './router-reloader.ts';
import { createClusterStalledError, STALL_TIMEOUT_MS, StallTimeout } from './stall-timeout.ts';

/** How long PostgreSQL gets to shut down cleanly when the cluster stops. */
const SHUTDOWN_TIMEOUT_MS = 20_000;
/**
 * In a new cluster the first member starts alone, because the others have nothing to do until it is up. The others
 * start once the first member has published a report, or at the latest after this time.
 */
const FIRST_MEMBER_HEAD_START_MS = 2000;

/** How often `whenHealthy` emits a progress event with the current status while it waits. */
const WAIT_REPORT_INTERVAL_MS = 5000;
/**
 * Time added to the agents' polling interval while the cluster is idle, by role. The interval can be long, because the
 * supervisor notices an agent's exit directly, without waiting for missed heartbeats. With these values a primary that
 * hangs while idle is still replaced within three seconds (guarantee G5). A replica's interval does not delay a
 * failover, because its agent wakes early when an election begins or the primary's report is overdue.
 */
const EXTRA_IDLE_INTERVAL_MS = { primary: 1000, replica: 2000 };

/**
 * How long the supervisor keeps running after `understudy release` has handed an adopted server back to the user. The
 * delay lets the API respond to the release request.
 */
const STOP_DELAY_AFTER_RELEASE_MS = 1000;

const monotonicMs = (): number => performance.now();

export interface SupervisorOptions {
  readonly settings: Settings;
  readonly version: string;
  readonly dashboardDirectory: string | null;
}

/**
 * Runs a single-machine cluster: the store, one agent process per member, the proxy process, the archiver process and
 * the API.
 */
export class Supervisor {
  /** Resolves with an exit code when everything has stopped. */
  readonly whenStopped: Promise<number>;
  readonly operator: OperationRunner;
  readonly #cluster: PreparedCluster;
  readonly #options: SupervisorOptions;
  readonly #adoptedServer: AdoptedServer | null;
  readonly #events: EventLog;
  readonly #view: ClusterView;
  readonly #members = new Map<MemberId, MemberProcess>();
  /** Members that are being removed. Their IDs must not be reused until the removal completes. */
  readonly #pendingRemovals = new Map<MemberId, Promise<void>>();
  readonly #progress: ProgressReporter;
  #proxy: ProxyProcess | null = null;
  /** Null if the cluster has no archive. */
  #archiver: ArchiverProcess | null = null;
  readonly #routerReloader: RouterSettingsReloader;
  readonly #postgresReloader: PostgresSettingsReloader;
  #api: ApiServer | null = null;
  #unwatch: (() => void) | null = null;
  #stopping: Promise<void> | null = null;
  #remainingMembersTimer: NodeJS.Timeout | null = null;
  #resolveStopped: (code: number) => void = () => undefined;

  constructor(cluster: PreparedCluster, options: SupervisorOptions, progress: ProgressListener) {
    this.#cluster = cluster;
    this.#options = options;
    this.#adoptedServer = readAdoptedServerFile(cluster.paths);
    this.#events = new EventLog(cluster.paths.events);
    this.#view = new ClusterView(cluster.store, options.settings);
    this.#progress = new ProgressReporter(progress);
    this.#routerReloader = new RouterSettingsReloader({
      settings: options.settings,
      port: cluster.ports.router,
      routerPassword: cluster.secrets.router,
      tlsDirectory: cluster.paths.tls,
      serverTls: () => null,
      onEvent: event => this.#emit(event),
    });
    this.#postgresReloader = new PostgresSettingsReloader(options.settings.postgres, {
      validatePostgresSettings: settings => requireValidPostgresSettings(cluster, settings, null),
      members: () => [...this.#members.values()],
      onEvent: event => this.#emit(event),
    });
    this.whenStopped = new Promise(resolve => {
      this.#resolveStopped = resolve;
    });
    this.operator = new OperationRunner({
      store: cluster.store,
      events: this.#events,
      secrets: () => cluster.secrets,
      settings: options.settings,
      validatePostgresSettings: settings => validateSettings(cluster.provider, cluster.account, settings),
      major: cluster.provider.version.major,
      directory: cluster.paths.root,
      machineTls: null,
      infrastructureProbes: {
        certificates: () => listRouterCertificatePaths(options.settings, cluster.paths.tls),
        etcd: async () => [],
      },
      routerAddress: () => ({ host: options.settings.host, port: cluster.ports.router }),
      memberPlacement: { where: 'here', reservedPorts: () => [cluster.ports.router, cluster.ports.http] },
      status: () => this.status(),
      reports: () => this.#view.recentReports(),
      topology: () => this.#view.topology(),
      stop: () => void this.stop(),
      watchStatements: listener => this.#proxy?.watchStatements(listener) ?? (() => undefined),
    });
  }

  /** Starts all processes and resolves when the API and the proxy listen. The members start in the background. */
  async start(): Promise<void> {
    const { store, isNewCluster, recoveryOutcome } = this.#cluster;
    this.#emit(
      createUnsavedEvent(
        isNewCluster ? 'decision' : 'cluster-resumed',
        null,
        isNewCluster ? 'A new cluster is being created.' : 'An existing cluster is starting.',
      ),
    );
    if (recoveryOutcome)
      this.#emit(
        createUnsavedEvent(
          'cluster-restored',
          null,
          `The cluster starts with data from an archive: ${describeRecoveredData(recoveryOutcome)}.`,
        ),
      );
    if (isNewCluster) {
      this.#remainingMembersTimer = setTimeout(() => {
        this.#remainingMembersTimer = null;
        this.#reconcileMembers(store.current.state);
      }, FIRST_MEMBER_HEAD_START_MS);
    }
    this.#unwatch = store.watch(this.#createStoreListener());
    await this.#startProxy();
    await this.#startApi();
    this.#startArchiver();
    await this.#proxy?.listening;
    this.#progress.emit({
      kind: 'step',
      step: 'router',
      state: 'done',
      message: `the router listens on port ${this.#cluster.ports.router}`,
    });
  }

  status(): StatusDocument {
    return this.#view.status({
      agentPids: new Map([...this.#members].flatMap(([id, { pid }]) => (pid === null ? [] : [[id, pid] as const]))),
      router: this.#proxy?.status() ?? STARTING_ROUTER_STATUS,
      endpoints: {
        router: this.operator.url('router'),
        http: `http://${formatHostPort(this.#options.settings.httpHost, this.#cluster.ports.http)}`,
      },
      dataDirectory: this.#cluster.paths.root,
      archive: this.#archiver?.status ?? null,
      storeContact: null,
    });
  }

  /**
   * Applies those settings of the router and the servers that can change without a restart, and reports the result as
   * events. No client is disconnected.
   */
  async reload(readSettings: () => Settings, cause: ReloadCause): Promise<void> {
    await this.#postgresReloader.reload(readSettings);
    if (this.#proxy !== null) await this.#routerReloader.reload(this.#proxy, readSettings, cause);
  }

  /**
   * Waits until the cluster is healthy. Throws `not-healthy-yet` if the cluster makes no progress for `stallTimeoutMs`.
   */
  async whenHealthy(stallTimeoutMs: number = STALL_TIMEOUT_MS): Promise<StatusDocument> {
    const stallTimeout = new StallTimeout(monotonicMs(), stallTimeoutMs);
    let reportedAtMs = monotonicMs();
    for (;;) {
      const status = this.status();
      const nowMs = monotonicMs();
      // Waiting does not clear an alarm. The summary tells the user about it.
      if (status.ready || isStandbyClusterHealthyIgnoringSource(status)) {
        this.#progress.emit({ kind: 'step', step: 'ready', state: 'done', message: status.summary });
        return status;
      }
      if (stallTimeout.hasStalled(status, nowMs)) throw createClusterStalledError(status, stallTimeoutMs);
      if (nowMs - reportedAtMs > WAIT_REPORT_INTERVAL_MS) {
        reportedAtMs = nowMs;
        this.#progress.emit({
          kind: 'step',
          step: 'ready',
          state: 'progress',
          message: `still waiting: ${status.summary}`,
        });
      }
      if (this.#stopping)
        throw new UnderstudyError('supervisor-failed', { why: 'it was stopped', log: this.#cluster.paths.log });
      await sleep(20);
    }
  }

  /**
   * Stops the proxy, then the primary, then the replicas. In this order the replicas receive all of the primary's WAL.
   * Never rejects; a failure shows in the exit code of `whenStopped`.
   */
  stop(): Promise<void> {
    this.#stopping ??= this.#stop().then(
      () => this.#resolveStopped(0),
      (error: Error) => {
        process.stderr.write(`the cluster was not stopped cleanly: ${error.stack ?? error.message}\n`);
        this.#resolveStopped(1);
      },
    );
    return this.#stopping;
  }

  async #stop(): Promise<void> {
    const { store, paths, lock } = this.#cluster;
    this.#emit(createUnsavedEvent('cluster-stopping', null, 'The cluster is stopped.'));
    if (this.#remainingMembersTimer !== null) clearTimeout(this.#remainingMembersTimer);
    try {
      await this.#proxy?.stop();
      await this.#stopMembers();
      // By now the archiver has been sent all of the primary's WAL.
      await this.#archiver?.stop();
      this.#unwatch?.();
      this.operator.close();
      await this.#api?.close();
      await store.close();
    } finally {
      removeRuntimeFile(paths.runtimeFile);
      lock.release();
    }
  }

  async #stopMembers(): Promise<void> {
    const { store, paths } = this.#cluster;
    if (store.current.state.released?.done.length) {
      // `understudy release` has handed the adopted server back to the user. That server must keep running, so only the
      // agents are killed.
      await Promise.all([
        ...[...this.#members.values()].map(member => member.killAgentOnly()),
        ...this.#pendingRemovals.values(),
      ]);
      return;
    }
    const primary = store.current.state.rule?.primary;
    const primaryProcess = primary === undefined ? undefined : this.#members.get(primary);
    // First stop the agents from making failover decisions. Otherwise they would start a failover if the primary is
    // slow to stop.
    for (const member of this.#members.values()) member.stopDecisions();
    await primaryProcess?.stop(SHUTDOWN_TIMEOUT_MS);
    await Promise.all(
      [...this.#members.values()]
        .filter(member => member !== primaryProcess)
        .map(member => member.stop(SHUTDOWN_TIMEOUT_MS)),
    );
    await Promise.all(this.#pendingRemovals.values());
    // A server is still running at this point if its agent was down during the shutdown, or if its agent was killed
    // after the timeout.
    await stopOrphanedServers(paths.root, SHUTDOWN_TIMEOUT_MS);
  }

  #createStoreListener(): StoreListener {
    return {
      onState: ({ state }) => {
        this.#reconcileMembers(state);
        this.#updateServersToArchiveFrom();
      },
      onReport: report => {
        this.#view.recordReport(report);
        this.#startRemainingMembers();
        this.#progress.onMemberReport(report);
        this.#updateServersToArchiveFrom();
      },
    };
  }

  /** Starts the remaining members of a new cluster, once the first one has reported. */
  #startRemainingMembers(): void {
    if (this.#remainingMembersTimer === null) return;
    clearTimeout(this.#remainingMembersTimer);
    this.#remainingMembersTimer = null;
    this.#reconcileMembers(this.#cluster.store.current.state);
  }

  /**
   * Runs one agent for each member in the state. A member starts only after any previous member with its ID has been
   * removed completely.
   */
  #reconcileMembers(state: ClusterState): void {
    for (const id of this.#members.keys()) if (!state.members[id]) this.#removeMember(id);
    if (this.#stopping) return;
    for (const spec of Object.values(state.members).sort((a, b) => (a.id < b.id ? -1 : 1))) {
      if (this.#remainingMembersTimer !== null && this.#members.size > 0) break;
      if (!this.#members.has(spec.id) && !this.#pendingRemovals.has(spec.id)) this.#startMember(spec);
    }
  }

  #startMember(spec: MemberSpec): void {
    const { paths, provider, secrets, store } = this.#cluster;
    const { superuser, superuserRole, replication, router } = secrets;
    this.#members.set(
      spec.id,
      new MemberProcess({
        spec,
        store,
        logDirectory: paths.log,
        inheritedSettings: spec.id === this.#adoptedServer?.member ? undefined : this.#adoptedServer?.settings,
        agent: {
          member: spec.id,
          host: spec.host,
          port: spec.port,
          directory: memberDirectory(paths, spec.id),
          provider:
            provider.kind === 'embedded'
              ? { kind: 'embedded' }
              : { kind: 'system', binDirectory: provider.binDirectory },
          binaryCopyDirectory: COPIED_BINARIES_DIRECTORY,
          credentials: {
            superuser,
            superuserRole,
            replication,
            router,
            ...readStandbySourcePassword(this.#options.settings),
          },
          failover: this.#options.settings.failover,
          extraIdleIntervalMs: EXTRA_IDLE_INTERVAL_MS,
          postgres: this.#postgresReloader.current,
          server: buildServerDefaults(this.#options.settings, Object.keys(store.current.state.members).length),
          repository: this.#options.settings.repository,
          applyDelayMs: spec.applyDelayMs,
          tls: null,
        },
        onEvent: event => this.#emit(event),
        onReleased: () => void setTimeout(() => void this.stop(), STOP_DELAY_AFTER_RELEASE_MS).unref(),
        onAgentExit: () => this.#view.recordAgentExit(spec.id),
      }),
    );
  }

  #removeMember(id: MemberId): void {
    const member = this.#members.get(id);
    this.#members.delete(id);
    const removal = this.#stopAndDelete(id, member)
      .catch((error: Error) =>
        this.#emit(createUnsavedEvent('decision', id, `${id} could not be removed: ${error.message}`)),
      )
      .finally(() => {
        this.#pendingRemovals.delete(id);
        this.#reconcileMembers(this.#cluster.store.current.state);
      });
    this.#pendingRemovals.set(id, removal);
  }

  /**
   * Stops a member's processes and deletes its directory. Called after the agents have removed the member from the
   * cluster state.
   */
  async #stopAndDelete(id: MemberId, member: MemberProcess | undefined): Promise<void> {
    const directory = memberDirectory(this.#cluster.paths, id);
    await member?.stop(SHUTDOWN_TIMEOUT_MS);
    await stopServersInDirectories([directory], SHUTDOWN_TIMEOUT_MS);
    this.#view.removeMember(id);
    await rm(directory, { recursive: true, force: true });
  }

  async #startProxy(): Promise<void> {
    const { store, paths, secrets, ports } = this.#cluster;
    const { settings } = this.#options;
    const tls = await loadRouterTls(settings, paths.tls, Date.now());
    this.#proxy = new ProxyProcess({
      proxy: buildProxyOptions(settings, ports.router, secrets.router, tls, null),
      failover: settings.failover,
      viewTtlMs: null,
      // With an adopted server the router connects by TCP. The user's pg_hba.conf usually requires `peer`
      // authentication on Unix sockets, which would reject the connections that the router opens for its clients.
      membersDirectory: this.#adoptedServer === null ? paths.members : null,
      listenFd: null,
      store,
      logDirectory: paths.log,
      onEvent: event => this.#emit(event),
      onDrained: switchoverId => {
        for (const member of this.#members.values()) member.notifyDrained(switchoverId);
      },
    });
  }

  #startArchiver(): void {
    const { store, paths } = this.#cluster;
    const archiver = buildArchiverOptions(store.current.state, this.#options.settings, {
      ...this.#cluster,
      tls: null,
      sequenceFile: paths.archiveSequence,
    });
    if (archiver === null) return;
    this.#archiver = new ArchiverProcess({
      archiver,
      store,
      logDirectory: paths.log,
      onEvent: event => this.#emit(event),
    });
    this.#updateServersToArchiveFrom();
  }

  #updateServersToArchiveFrom(): void {
    this.#archiver?.setServers(
      selectServersToArchiveFrom(this.#cluster.store.current.state, this.#view.reports(), null),
    );
  }

  async #startApi(): Promise<void> {
    const { paths, ports, secrets } = this.#cluster;
    const { settings, version, dashboardDirectory } = this.#options;
    const app = createApi(this.operator, { host: settings.httpHost, dashboardDirectory, version });
    this.#api = await serveApi(app, { host: settings.httpHost, port: ports.http }, null, this.operator);
    writeRuntimeFile(paths.runtimeFile, {
      pid: process.pid,
      http: { host: settings.httpHost, port: this.#api.port },
      router: { host: settings.host, port: ports.router },
      token: secrets.token,
      startedAtMs: Date.now(),
    });
    this.#progress.emit({
      kind: 'step',
      step: 'api',
      state: 'done',
      message: `the API listens on port ${this.#api.port}`,
    });
  }

  #emit(event: UnsavedEvent): void {
    this.#events.append(event);
  }
}
