// Runs one machine of a cluster: serves the HTTP API, and keeps the agents, the proxy and the archiver running as child
// processes. `understudy up` gives it a store in a file and all members; `understudy member` gives it etcd and one.

import { X509Certificate } from 'node:crypto';
import type { AgentOptions } from '@understudy/agent';
import { getClusterConfiguration } from '@understudy/core/archive';
import {
  type ClusterState,
  groupByVersion,
  type MemberId,
  type MemberReport,
  type MemberSpec,
  redactArchiveAddress,
  type SoftwareList,
  type StoreListener,
  toFailoverConfig,
  UnderstudyError,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import { isAccessible, monotonicMs, sleep } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import { memberPaths } from '@understudy/postgres/formats';
import { type PostgresProvider } from '@understudy/postgres/install';
import { killLeftoverServer } from '@understudy/postgres/instance';
import type { ActivitySources } from '@understudy/proxy/activity';
import { CoalescingWriter } from '@understudy/store/etcd';
import { type ApiServer, createApi } from '../api/index.ts';
import type { ProcessSettings, StatusDocument } from '../api/types.ts';
import { stopOrphanedServers, stopServersInDirectories } from '../cluster-dir/orphans.ts';
import { memberDirectory } from '../cluster-dir/paths.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { writeRuntimeFile } from '../cluster-dir/runtime-file.ts';
import { isWildcardAddress } from '../cluster-dir/tls.ts';
import { flushLogs } from '../log/background-writer.ts';
import { OperationRunner } from '../operations/operation-runner.ts';
import { buildArchiverOptions, findClusterKeyFile, selectServersToArchiveFrom } from '../provision/archive-config.ts';
import { claimMemberPort } from '../provision/cluster-ports.ts';
import { restorePaths, setMemberDataAside, swapInMemberData } from '../provision/member-data.ts';
import { type PreparedCluster, requireValidPostgresSettings } from '../provision/prepare-cluster.ts';
import { withoutUnsupportedSettings } from '../provision/upgrade/settings.ts';
import { describeUnappliedSettings, reportProcessSettings, resolveSettings } from '../settings/changes.ts';
import type { SourcedSettings } from '../settings/load.ts';
import { listNamedPolicy, withAgreedPolicy, withClusterTimings } from '../settings/policy.ts';
import type { ReloadCause } from '../settings/reloads.ts';
import type { TlsFiles } from '../settings/service.ts';
import { AlarmEvents } from '../status/alarm-events.ts';
import type { AlarmSetter } from '../status/alarms.ts';
import { ClusterView } from '../status/cluster-view.ts';
import { Notifier } from '../status/notifier.ts';
import type { InfrastructureProbes } from '../status/resource-usage-cache.ts';
import { isStandbyClusterHealthyIgnoringSource } from '../status/standby-status.ts';
import { buildStatusDocument } from '../status/status.ts';
import type { ClusterParts, RaisedAlarm, StatusInputs, StoreContact } from '../status/status-inputs.ts';
import { toRouterSource } from './activity-sources.ts';
import { loadApiTls, serveServiceApi } from './api-certificate.ts';
import { dashboardDirectory } from './dashboard-directory.ts';
import { resolveListenAddress } from './listen-address.ts';
import { MajorUpgradeRunner, type UpgradeMachine } from './major-upgrade.ts';
import { PostgresSettingsReloader } from './postgres-reloader.ts';
import { ArchiverProcess } from './processes/archiver-process.ts';
import { createUnsavedEvent, MemberProcess } from './processes/member-process.ts';
import { STARTING_ROUTER_STATUS } from './processes/proxy-process.ts';
import { ProgressReporter } from './progress-reporter.ts';
import { buildClusterAccess } from './proxy-options.ts';
import type { RouterRegistry } from './router-registry.ts';
import { RouterService } from './router-service.ts';
import { createClusterStalledError, STALL_TIMEOUT_MS, StallTimeout } from './stall-timeout.ts';

/** How long PostgreSQL gets to shut down cleanly when the cluster stops. */
const SHUTDOWN_TIMEOUT_MS = 20_000;

const HEALTH_POLL_MS = 5;
/** How often `whenHealthy` emits a progress event with the current status while it waits. */
const WAIT_REPORT_INTERVAL_MS = 5000;

/** The delay before a failed swap of restored data is tried again. */
const SWAP_RETRY_MS = 5000;

/** The parts of a cluster that run on this machine, and their resources. */
export interface SupervisorOptions extends UpgradeMachine, Partial<Pick<PreparedCluster, 'omittedSettings'>> {
  readonly configPath: string | null;
  readonly version: string;
  readonly ports: { readonly router: number; readonly http: number };
  readonly agentOptions: (spec: MemberSpec, provider: PostgresProvider) => AgentOptions;
  /** The routers that run as services of their own, or null if the supervisor runs the proxy. */
  readonly remoteRouters: RouterRegistry | null;
  /** The settings of the members on other machines, by name. */
  readonly remoteSettings?: ReadonlyMap<string, ProcessSettings>;
  /** The `ownAlarms` of the supervisors on other machines, by member. */
  readonly remoteAlarms?: ReadonlyMap<string, readonly RaisedAlarm[]>;
  /** Asks those routers for their clients. */
  readonly listRemoteRouters?: ActivitySources['routers'];
  readonly infrastructureProbes: InfrastructureProbes;
  /** The API's certificate if it answers only HTTPS, or else null. */
  readonly apiTls: TlsFiles | null;
  /** Receives the problems with the API's certificate. */
  readonly warn: (message: string) => void;
  /** Describes the contact with a store that is on other machines. */
  readonly storeContact?: () => StoreContact;
  /** Describes the proxies and etcd nodes on other machines. */
  readonly parts?: () => ClusterParts;
  readonly isNewCluster?: boolean;
  readonly progress?: ProgressListener;
  /** Called if a child cannot be started again until this process is restarted. Not called during a stop. */
  readonly onObstacle?: (obstacle: string) => void;
  /** Runs when a stop begins, while all processes still run. */
  readonly beforeStop: () => Promise<void>;
  /** Runs last in a stop, even if the stop has failed. */
  readonly afterStop?: () => Promise<void>;
}

/** Runs the local members' agents, the archiver, the API and optionally the proxy. */
export class Supervisor {
  /** Resolves with an exit code when everything has stopped. */
  readonly whenStopped: Promise<number>;
  readonly operator: OperationRunner;
  readonly #options: SupervisorOptions;
  readonly #view: ClusterView;
  readonly #members = new Map<MemberId, MemberProcess>();
  /** Members whose directory is being removed or changed. Their agents must not start until that is complete. */
  readonly #pendingWork = new Map<MemberId, Promise<void>>();
  readonly #progress: ProgressReporter;
  readonly #startedAtMs = Date.now();
  #router: RouterService | null = null;
  /** Null if the cluster has no archive. */
  #archiver: ArchiverProcess | null = null;
  #archiveSettings: SourcedSettings['settings'];
  /** The reader of the latest reload. */
  #readSettings = async (): Promise<SourcedSettings> => this.#configured;
  /** The last valid result of that reader. */
  #configured: SourcedSettings;
  readonly #postgresReloader: PostgresSettingsReloader;
  #lastReport: { readonly inputs: readonly unknown[]; readonly report: ProcessSettings } | null = null;
  #api: ApiServer | null = null;
  readonly #stopWatchers: (() => void)[] = [];
  #stopping: Promise<void> | null = null;
  /** Why a child cannot be started again. */
  #obstacle: string | null = null;
  readonly #ownAlarms = new Map<string, RaisedAlarm>();
  readonly #alarmEvents: AlarmEvents;
  readonly #notifier: Notifier;
  readonly #upgrade: MajorUpgradeRunner;
  readonly #runtimeFileWrites = new CoalescingWriter<void>(() => this.#writeRuntimeFile());
  /** What is known about each path at which a restore may have left data. */
  readonly #restoredData = new Map<string, 'checking' | 'present' | 'absent'>();
  #resolveStopped: (code: number) => void = () => undefined;

  constructor(given: SupervisorOptions) {
    // A major upgrade replaces `provider`.
    const options = { ...withClusterTimings(given, given.store.current.state) };
    const { settings, paths, ports, store, remoteRouters } = options;
    this.#options = options;
    this.#configured = given;
    this.#archiveSettings = settings;
    this.#view = new ClusterView(store, settings);
    this.#alarmEvents = new AlarmEvents(options.events, () => this.#collectStatusInputs());
    this.#notifier = new Notifier(options.events, () => {
      const { name: cluster, systemId, members } = store.current.state;
      const { localMember: member, secrets } = options;
      const { superuser, replication, router, token } = secrets();
      const rank = Math.max(
        0,
        Object.keys(members)
          .sort()
          .indexOf(member ?? ''),
      );
      return {
        url: this.#configured.settings.notify.url,
        cluster,
        systemId,
        rank,
        member,
        secrets: [superuser, replication, router, token],
      };
    });
    this.#progress = new ProgressReporter(options.progress ?? (() => undefined));
    this.#postgresReloader = new PostgresSettingsReloader(settings.postgres, {
      validatePostgresSettings: next => requireValidPostgresSettings(options, next, options.configPath),
      members: () => [...this.#members.values()],
      onEvent: event => this.#emit(event),
    });
    this.#upgrade = new MajorUpgradeRunner(options, {
      view: this.#view,
      status: () => this.status(),
      setAlarm: this.setAlarm,
      operatorSettings: () => this.#postgresReloader.current,
      stopMember: async id => {
        await this.#pendingWork.get(id);
        await this.#withMemberStopped(id, directory => killLeftoverServer(memberPaths(directory).dataDirectory));
      },
      startMembers: () => this.#reconcileMembers(store.current.state),
      useProvider: provider => {
        options.provider = provider;
      },
    });
    this.whenStopped = new Promise(resolve => {
      this.#resolveStopped = resolve;
    });
    this.operator = new OperationRunner({
      ...options,
      installation: options,
      get major() {
        return options.provider.version.major;
      },
      directory: paths.root,
      routerAddress: () => remoteRouters?.chooseAddress(settings.host) ?? { host: settings.host, port: ports.router },
      memberPlacement:
        options.localMember === null
          ? { where: 'here', claimPort: used => claimMemberPort(settings, paths, [ports.router, ports.http, ...used]) }
          : { where: 'elsewhere' },
      status: () => this.status(),
      processSettings: () => this.#listProcessSettings(),
      configuredSettings: () => this.#configured.settings,
      software: () => this.#listSoftware(),
      reports: () => this.#view.recentReports(),
      stop: () => void this.stop(),
      sendTestNotification: () => this.#notifier.sendTest(),
      setDataAside: (id, check) => this.#setDataAside(id, check),
      wakeAgents: () => {
        for (const member of this.#members.values()) member.wake();
      },
      listRouters:
        options.listRemoteRouters ?? (async () => (this.#router ? [toRouterSource(this.#router.process)] : [])),
      watchStatements: listener => this.#router?.process.watchStatements(listener) ?? (() => undefined),
    });
  }

  /**
   * Starts all processes and resolves when the API and the proxy listen. The members start in the background. If the
   * start fails, everything is stopped again.
   */
  async start(): Promise<void> {
    const { store, remoteRouters, ports } = this.#options;
    try {
      await this.#startApi();
      await this.storeAgreedPolicy();
      this.#stopWatchers.push(store.watch(this.#createStoreListener()));
      await this.#runtimeFileWrites.put();
      // A member service reads the proxies' reports when this method returns. Until then they would count as missing.
      this.#alarmEvents.start();
      this.#notifier.start();
      if (remoteRouters === null) await this.#startRouter();
      this.#reportStep('api', `the API listens on port ${this.#api?.port}`);
      if (this.#router === null) return;
      await this.#router.process.listening;
      this.#reportStep('router', `the router listens on port ${ports.router}`);
    } catch (error) {
      await this.stop();
      throw error;
    }
  }

  #collectStatusInputs(): StatusInputs {
    const { remoteRouters, remoteAlarms, localMember, apiTls, ports, paths, storeContact } = this.#options;
    return this.#view.collectStatusInputs({
      agentPids: new Map([...this.#members].flatMap(([id, { pid }]) => (pid === null ? [] : [[id, pid] as const]))),
      router: remoteRouters?.status ?? this.#router?.process.status() ?? STARTING_ROUTER_STATUS,
      parts: this.#options.parts?.(),
      endpoints: {
        router: this.operator.url('router'),
        http: `${apiTls ? 'https' : 'http'}://${formatHostPort(this.#apiHost, ports.http)}`,
      },
      dataDirectory: paths.root,
      archive: this.#archiver?.status ?? null,
      storeContact: storeContact?.() ?? null,
      operationInputs: this.operator.checkInputs,
      supervisorAlarms: [
        ...this.ownAlarms,
        ...[...(remoteAlarms ?? [])].flatMap(([id, alarms]) => (id === localMember ? [] : alarms)),
      ],
    });
  }

  /** The alarms that this process has raised about its children and its own work. */
  get ownAlarms(): readonly RaisedAlarm[] {
    return [...this.#ownAlarms.values()];
  }

  readonly setAlarm: AlarmSetter = (code, member, details) => {
    if (details === null) this.#ownAlarms.delete(`${code} ${member}`);
    else this.#ownAlarms.set(`${code} ${member}`, { code, member, details });
  };

  status(): StatusDocument {
    const { remoteRouters } = this.#options;
    const status = buildStatusDocument(this.#collectStatusInputs());
    // Whoever sees an alarm must also find its event.
    if (status.alarms.length > 0) this.#alarmEvents.check();
    // The state does not tell `none` from a key file without a place.
    const isArchiveUnset =
      !this.#options.store.current.state.archive?.to && this.#configured.settings.backups.to !== 'none';
    const settingsWarning = describeUnappliedSettings(this.#listProcessSettings());
    return {
      ...status,
      ...(remoteRouters && { versions: groupByVersion(this.#listSoftware()) }),
      ...(settingsWarning && { settingsWarning }),
      ...(remoteRouters && isArchiveUnset && { isArchiveUnset }),
      ...(this.#obstacle !== null &&
        remoteRouters === null && {
          summary: `${this.#obstacle}. Run \`understudy down\` and \`understudy up\`. ${status.summary}`,
        }),
    };
  }

  readonly #onObstacle = (obstacle: string | null): void => {
    this.#obstacle = obstacle;
    if (obstacle !== null && !this.#stopping) this.#options.onObstacle?.(obstacle);
  };

  /** The settings that are in force for the members on this machine. */
  get settingsReport(): ProcessSettings {
    // Every health check builds the status, and these seldom change.
    const inputs = [
      this.#options.store.current.state,
      this.#configured,
      this.#router?.report,
      this.#postgresReloader.problem,
    ];
    if (!this.#lastReport?.inputs.every((each, i) => each === inputs[i]))
      this.#lastReport = { inputs, report: this.#reportSettings() };
    return this.#lastReport.report;
  }

  #reportSettings(): ProcessSettings {
    const { store, ports, provider } = this.#options;
    const { state } = store.current;
    const keyFile = findClusterKeyFile(state.archive, this.#options.settings);
    const actual = {
      httpPort: ports.http,
      replicas: Object.keys(state.members).length - 1,
      postgresMajor: provider.version.major,
      binDir: this.#options.settings.binDir && provider.binDirectory,
      'backups.to': state.archive?.to && redactArchiveAddress(state.archive.to),
      ...(keyFile && { 'backups.keyFile': keyFile }),
    };
    const inputs = {
      started: this.#options,
      current: this.#configured,
      state,
      actual,
      problem: this.#postgresReloader.problem,
    };
    const router = this.#router;
    if (router === null) return reportProcessSettings({ ...inputs, role: 'members' });
    const report = reportProcessSettings({
      ...inputs,
      role: 'all',
      current: router.config.current,
      actual: { ...router.actual, ...actual, port: ports.router },
    });
    return { ...report, version: router.report.version, problem: inputs.problem ?? router.report.problem };
  }

  #listProcessSettings(): Record<string, ProcessSettings> {
    const { remoteSettings = [], remoteRouters, localMember } = this.#options;
    return Object.fromEntries([
      ...(remoteRouters?.settings ?? []),
      ...remoteSettings,
      [localMember ?? 'all', this.settingsReport],
    ]);
  }

  /** Stores the policy on which the files agree. Never rejects; the next call repeats a failed attempt. */
  async storeAgreedPolicy(): Promise<void> {
    const { store, localMember } = this.#options;
    const { revision, state } = store.current;
    const next = withAgreedPolicy(
      state,
      localMember ? this.#listProcessSettings() : { all: listNamedPolicy('all', this.#configured) },
    );
    if (next === state) return;
    const result = await store.compareAndSwap(revision, next).catch(() => null);
    if (result?.kind === 'conflict') await this.storeAgreedPolicy();
    if (result?.kind !== 'done') return;
    const changes = Object.entries(next.settings!.adopted!).filter(
      ([key, text]) => state.settings?.adopted?.[key] !== text,
    );
    const message = `The cluster keeps the configured ${changes.map(each => each.join(' ')).join(', ')}.`;
    this.#emit(createUnsavedEvent('decision', null, message));
  }

  /** Lists the services that are installed separately. A cluster on one machine has none. */
  #listSoftware(): SoftwareList {
    const { remoteRouters, store } = this.#options;
    if (remoteRouters === null) return [];
    const members = Object.values(store.current.state.members).map(({ id, software }) => [id, software] as const);
    return [...members, ...remoteRouters.software];
  }

  /** Tells the agents that no router has an open transaction on the primary, for this switchover or restart. */
  notifyDrained(operationId: string): void {
    for (const member of this.#members.values()) member.notifyDrained(operationId);
    this.#upgrade.onDrained(operationId);
  }

  /** Passes the current secrets to the agents, the archiver and the runtime file. */
  applySecrets(): void {
    for (const spec of Object.values(this.#options.store.current.state.members)) {
      const member = this.#members.get(spec.id);
      if (member === undefined) continue;
      const { credentials } = this.#options.agentOptions(spec, this.#options.provider);
      member.setCredentials(credentials);
    }
    this.#reconcileArchiver();
    this.#runtimeFileWrites
      .put()
      .catch((error: Error) =>
        this.#emit(createUnsavedEvent('action-failed', null, `The API token could not be saved: ${error.message}`)),
      );
  }

  /**
   * Applies those settings of the router and the servers that can change without a restart, and reports the result as
   * events. No client is disconnected.
   */
  async reload(readFiles: () => Promise<SourcedSettings>, cause: ReloadCause): Promise<void> {
    const readSettings = async () => withoutUnsupportedSettings(await readFiles(), this.#options.omittedSettings);
    await this.#postgresReloader.reload(async () => {
      this.#configured = await readSettings();
      return this.#configured.settings;
    });
    this.#readSettings = readSettings;
    await this.storeAgreedPolicy();
    await this.#router?.reload(cause);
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
      // The replicas of a new cluster may be synchronous standbys before they have ever connected.
      const awaitsStream =
        this.#options.isNewCluster && status.members.some(({ role, lagStages }) => role === 'replica' && !lagStages);
      // Waiting does not clear an alarm. The summary tells the user about it.
      if ((status.ready && (!awaitsStream || status.standby)) || isStandbyClusterHealthyIgnoringSource(status)) {
        this.#reportStep('ready', status.summary);
        return status;
      }
      if (stallTimeout.hasStalled(status, nowMs))
        throw createClusterStalledError(status, stallTimeout.stalledMs(nowMs));
      if (nowMs - reportedAtMs > WAIT_REPORT_INTERVAL_MS) {
        reportedAtMs = nowMs;
        this.#options.progress?.({
          kind: 'step',
          step: 'ready',
          state: 'progress',
          message: `still waiting: ${status.summary}`,
        });
      }
      if (this.#stopping)
        throw new UnderstudyError('supervisor-failed', { why: 'it was stopped', log: this.#options.paths.log });
      await sleep(HEALTH_POLL_MS);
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
    this.#alarmEvents.stop();
    this.#notifier.stop();
    try {
      await this.#upgrade.stop();
      await this.#options.beforeStop();
      await this.#router?.stop(0);
      await this.#stopMembers();
      // By now the archiver has been sent all of the primary's WAL.
      await this.#archiver?.stop();
      for (const stopWatcher of this.#stopWatchers) stopWatcher();
      this.operator.close();
      await this.#api?.close();
    } finally {
      await flushLogs();
      await this.#options.afterStop?.();
    }
  }

  async #stopMembers(): Promise<void> {
    const { store, paths } = this.#options;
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
    await Promise.all(this.#pendingWork.values());
    // A server is still running at this point if its agent was down during the shutdown, or if its agent was killed
    // after the timeout.
    await stopOrphanedServers(paths.root, SHUTDOWN_TIMEOUT_MS);
  }

  #createStoreListener(): StoreListener {
    return {
      onState: ({ state }) => {
        this.#upgrade.onState(state);
        this.#archiveSettings = {
          ...resolveSettings(this.#options.settings, this.#configured.settings, state),
          postgres: this.#options.settings.postgres,
        };
        this.#reconcileMembers(state);
        this.#reconcileArchiver();
      },
      onReport: report => {
        if (!this.#isLocal(report.id)) this.#recordReport(report);
        this.#progress.onMemberReport(report);
        this.#reconcileArchiver();
      },
    };
  }

  /**
   * Runs one agent for each local member in the state. A member starts only after any previous member with its ID has
   * been removed completely.
   */
  #reconcileMembers(state: ClusterState): void {
    for (const id of this.#members.keys()) if (!state.members[id]) this.#removeMember(id);
    if (this.#stopping) return;
    const timeline = state.restoredTimeline;
    for (const spec of Object.values(state.members).sort((a, b) => (a.id < b.id ? -1 : 1))) {
      if (!this.#isLocal(spec.id) || this.#pendingWork.has(spec.id) || this.#upgrade.holds(spec.id)) continue;
      const restoredData = timeline ? this.#findRestoredData(spec.id, timeline) : 'absent';
      if (timeline && restoredData === 'present') this.#completeRestore(spec.id, timeline);
      else if (restoredData === 'absent' && !this.#members.has(spec.id)) this.#startMember(spec);
    }
  }

  /**
   * Looks for restored data in the background, and then reconciles the members again. `absent` is final, because the
   * data is in place before the state names its timeline. `present` is returned once for each check.
   */
  #findRestoredData(id: MemberId, timeline: number): 'checking' | 'present' | 'absent' {
    const path = restorePaths(memberDirectory(this.#options.paths, id), timeline).restored;
    const known = this.#restoredData.get(path);
    if (known === 'present') this.#restoredData.delete(path);
    if (known !== undefined) return known;
    this.#restoredData.set(path, 'checking');
    void isAccessible(path).then(isPresent => {
      this.#restoredData.set(path, isPresent ? 'present' : 'absent');
      this.#reconcileMembers(this.#options.store.current.state);
    });
    return 'checking';
  }

  #recordReport(report: MemberReport): void {
    this.#view.recordReport(report);
    // An agent's alarm matters even if it is brief, as that of a damaged replica whose rebuild is quick.
    if (report.alarms.length > 0 || report.findings) this.#alarmEvents.check();
  }

  #isLocal(id: MemberId): boolean {
    return (this.#options.localMember ?? id) === id;
  }

  #startMember(spec: MemberSpec): void {
    const { paths, store, agentOptions } = this.#options;
    this.#members.set(
      spec.id,
      new MemberProcess({
        spec,
        store,
        logDirectory: paths.log,
        agent: {
          ...agentOptions(spec, this.#options.provider),
          failover: toFailoverConfig(this.#options.settings.failover),
          postgres: this.#postgresReloader.current,
        },
        onEvent: event => this.#emit(event),
        setAlarm: this.setAlarm,
        onReport: report => this.#recordReport(report),
        onObstacle: this.#onObstacle,
        onAgentExit: () => this.#view.recordAgentExit(spec.id),
      }),
    );
  }

  /** Called after the agents have removed the member from the cluster state. */
  #removeMember(id: MemberId): void {
    this.#withMemberStopped(id, directory => rm(directory, { recursive: true, force: true })).catch((error: Error) =>
      this.#emit(createUnsavedEvent('action-failed', id, `${id} could not be removed: ${error.message}`)),
    );
  }

  async #setDataAside(id: MemberId, check: () => void): Promise<void> {
    if (this.#stopping || this.#pendingWork.has(id))
      throw new UnderstudyError('rebuild-refused', { id, why: 'it is being stopped' });
    await this.#withMemberStopped(id, async directory => {
      check();
      const { members } = this.#options.store.current.state;
      await setMemberDataAside(
        directory,
        Object.values(members).every(m => m.id === id || m.host !== members[id]?.host),
      );
    });
  }

  /** Swaps in the data that `understudy restore` has put next to the member's data. */
  #completeRestore(id: MemberId, timeline: number): void {
    const swap = async (directory: string): Promise<void> => {
      await swapInMemberData(this.#options.account, directory, timeline);
      this.setAlarm('restore-stalled', id, null);
      const { previous } = restorePaths(directory, timeline);
      this.#emit(
        createUnsavedEvent('cluster-restored', id, `${id} has the restored data. Its previous data is in ${previous}.`),
      );
    };
    this.#withMemberStopped(id, swap, SWAP_RETRY_MS).catch((error: Error) =>
      this.setAlarm('restore-stalled', id, { why: error.message }),
    );
  }

  /**
   * Stops a member's processes and calls `work` with its directory. The members are then reconciled again, after a
   * failure only once `failureDelayMs` have passed.
   */
  #withMemberStopped(id: MemberId, work: (directory: string) => Promise<void>, failureDelayMs = 0): Promise<void> {
    const directory = memberDirectory(this.#options.paths, id);
    const member = this.#members.get(id);
    this.#members.delete(id);
    const stopAndWork = async (): Promise<void> => {
      await member?.stop(SHUTDOWN_TIMEOUT_MS);
      await stopServersInDirectories([directory], SHUTDOWN_TIMEOUT_MS);
      this.#view.removeMember(id);
      await work(directory);
    };
    const result = stopAndWork();
    this.#pendingWork.set(
      id,
      result
        .catch(() => sleep(failureDelayMs))
        .then(() => {
          this.#pendingWork.delete(id);
          this.#reconcileMembers(this.#options.store.current.state);
        }),
    );
    return result;
  }

  async #startRouter(): Promise<void> {
    const { store, paths, secrets, ports, settings } = this.#options;
    this.#router = await RouterService.start({
      source: {
        store,
        topology: {
          kind: 'store',
          store,
          failover: toFailoverConfig(settings.failover),
          viewTtlMs: null,
          membersDirectory: paths.members,
        },
        // A cluster that only this machine can reach is usually for development or tests.
        serverHosts: isLoopback(settings.host) ? null : ['localhost'],
        logDirectory: paths.log,
        readAccess: async () => buildClusterAccess([secrets()], null),
        onEvent: event => this.#emit(event),
        onDrained: operationId => this.notifyDrained(operationId),
      },
      started: this.#options,
      readSettings: () => this.#readSettings(),
      host: settings.host,
      port: ports.router,
      tlsDirectory: paths.tls,
      listenFd: null,
      onObstacle: this.#onObstacle,
    });
  }

  /**
   * Starts the archiver once the cluster state names an archive, and sends it the current primary and replicas. On
   * several machines, any member may add an archive to the state at any time.
   */
  #reconcileArchiver(): void {
    const { store, paths, secrets, provider, machineTls: tls, localMember } = this.#options;
    const { state } = store.current;
    const sequenceFile = localMember === null ? paths.archiveSequence : null;
    const archiver = buildArchiverOptions(state, this.#archiveSettings, {
      paths,
      provider,
      secrets: secrets(),
      tls,
      sequenceFile,
    });
    if (archiver && !this.#stopping) {
      const onEvent = (event: UnsavedEvent): void => this.#emit(event);
      this.#archiver ??= new ArchiverProcess({
        archiver,
        store,
        logDirectory: paths.log,
        onEvent,
        onObstacle: this.#onObstacle,
      });
      this.#archiver.setOptions(archiver);
    }
    this.#archiver?.setServers({
      ...selectServersToArchiveFrom(state, this.#view.reports(), localMember),
      ...(localMember !== null && { state }),
      configuration: getClusterConfiguration(state),
      primaryDataDirectory: state.rule
        ? memberPaths(memberDirectory(paths, state.rule.primary)).dataDirectory
        : undefined,
    });
  }

  /** The host under which clients reach the API. A wildcard address would not match a member's certificate. */
  get #apiHost(): string {
    const { settings, localMember } = this.#options;
    return localMember !== null && isWildcardAddress(settings.httpHost) ? settings.host : settings.httpHost;
  }

  async #startApi(): Promise<void> {
    const { settings, version, ports, paths, machineTls, warn, localMember } = this.#options;
    const app = createApi(this.operator, {
      host: settings.httpHost,
      reads: settings.httpReads,
      dashboardDirectory: dashboardDirectory(),
      version,
      ...(localMember !== null && { member: localMember }),
    });
    const host = localMember === null ? settings.httpHost : await resolveListenAddress(settings.httpHost);
    this.#api = await serveServiceApi(app, {
      host,
      port: ports.http,
      getSettings: () => this.#router?.config.settings ?? settings,
      machineTls,
      directory: paths.root,
      tokenSource: this.operator,
      warn,
    });
  }

  async #writeRuntimeFile(): Promise<void> {
    const { paths, ports, secrets, settings, apiTls } = this.#options;
    // A pod's certificate cannot name the pod's address, which changes.
    const isLoopbackUsable =
      this.#options.localMember !== null &&
      isWildcardAddress(settings.httpHost) &&
      (!apiTls || new X509Certificate((await loadApiTls(apiTls)).cert).checkIP('127.0.0.1'));
    const host = isLoopbackUsable ? '127.0.0.1' : this.#apiHost;
    await writeRuntimeFile(paths.runtimeFile, {
      pid: process.pid,
      http: { host, port: this.#api?.port ?? ports.http, ...(apiTls && { ca: apiTls.ca }) },
      router: { host: settings.host, port: ports.router },
      token: secrets().token,
      startedAtMs: this.#startedAtMs,
    });
  }

  #reportStep(step: 'api' | 'router' | 'ready', message: string): void {
    this.#options.progress?.({ kind: 'step', step, state: 'done', message });
  }

  #emit(event: UnsavedEvent): void {
    this.#options.events.append(event);
  }
}
