// The long-running service behind `understudy member`. The service runs one member of a multi-machine cluster: its
// agent, its archiver and the HTTP API. It is the counterpart of the single-machine supervisor, but keeps the cluster
// state in etcd.
//
// `understudy release` makes Understudy stop managing the PostgreSQL servers. In that case the service exits and leaves
// its server running.

import { rmSync } from 'node:fs';
import {
  type ClusterState,
  deriveStateChangeEvents,
  type Settings,
  type SourceConnectionSpec,
  type StoreListener,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { findOperationRequiringDrain } from '@understudy/core/routing';
import type { AgentOptions } from '../agent/messages.ts';
import { type ApiServer, createApi, serveApi } from '../api/index.ts';
import type { StatusDocument } from '../api/types.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import { writeRuntimeFile } from '../cluster-dir/runtime-file.ts';
import { mirrorStateToDisk, readPersistedMemberState } from '../cluster-dir/state-copy.ts';
import { isWildcardAddress } from '../cluster-dir/tls.ts';
import type { Logger } from '../log/log.ts';
import { OperationRunner } from '../operations/operation-runner.ts';
import { deriveAgentLogin } from '../postgres/client/credentials.ts';
import { validateSettings } from '../postgres/config/validate.ts';
import type { OsAccount, PostgresProvider } from '../postgres/index.ts';
import { buildAgentOptions } from '../provision/agent-options.ts';
import { buildArchiverOptions, selectServersToArchiveFrom } from '../provision/archive-config.ts';
import { etcdOptionsWithCurrentCertificates } from '../provision/etcd-certificate.ts';
import { buildMemberSpec, joinCluster } from '../provision/membership.ts';
import { initialStandbyClusterState } from '../provision/standby-source.ts';
import { reloadOnSignalOrFileChange } from '../settings/reloads.ts';
import type { ServiceSettings, TlsFiles } from '../settings/service.ts';
import { ClusterView } from '../status/cluster-view.ts';
import { EventLog } from '../status/event-log.ts';
import { fetchEtcdNodeStatus } from '../store/etcd/nodes.ts';
import type { EtcdStore } from '../store/etcd/store.ts';
import { readTraceSettings } from '../telemetry/settings.ts';
import { sleep } from '../waiting.ts';
import { loadApiTls, watchApiCertificate } from './api-certificate.ts';
import { dashboardDirectory } from './dashboard-directory.ts';
import { resolveListenAddress } from './listen-address.ts';
import type { MachineSecrets } from './machine-secrets.ts';
import { PostgresSettingsReloader } from './postgres-reloader.ts';
import { ArchiverProcess } from './processes/archiver-process.ts';
import { createUnsavedEvent, MemberProcess } from './processes/member-process.ts';
import { EVENTS_TOPIC, ROUTERS_TOPIC, RouterRegistry } from './router-registry.ts';
import { runSecretRotation } from './secret-rotation.ts';

/** How long PostgreSQL gets to shut down cleanly when the service stops. */
const SHUTDOWN_TIMEOUT_MS = 20_000;

/** How long the switchover at shutdown may take before the primary is stopped anyway. */
const SWITCHOVER_TIMEOUT_MS = 15_000;

/**
 * During `understudy release`, the longest time that this service waits for the other members to stop managing their
 * servers. The API stays up during the wait, and for `RELEASE_GRACE_MS` afterwards.
 */
const RELEASE_WAIT_MS = 60_000;
const RELEASE_POLL_MS = 50;
const RELEASE_GRACE_MS = 200;

const monotonicMs = (): number => performance.now();

/**
 * Returns true if `understudy release` was requested and all the given members have stopped managing their PostgreSQL
 * servers.
 */
export function haveMembersStoppedManagingServers({ released }: ClusterState, members: readonly string[]): boolean {
  return released !== undefined && members.every(id => released.done.includes(id));
}

export interface ServiceContext {
  readonly version: string;
  /** Aborting this signal stops the service. */
  readonly stopSignal: AbortSignal;
  readonly log: Logger;
  /** Writes a message to the log at info level. */
  readonly info: (message: string) => void;
}

/** The dependencies of a `MemberService`. The caller provides them once the startup checks have passed. */
export interface MemberServiceDeps {
  readonly paths: ClusterPaths;
  readonly secrets: MachineSecrets;
  readonly provider: PostgresProvider;
  readonly account: OsAccount | null;
  /** The address that PostgreSQL listens on. */
  readonly listenHost: string;
  readonly store: EtcdStore;
  /** Reads the configuration file again. */
  readonly readConfig: () => ServiceSettings;
  /** Throws if PostgreSQL would reject these settings. */
  readonly validatePostgresSettings: (settings: Settings) => Promise<void>;
}

/**
 * Runs one member: the agent process with its PostgreSQL server, and the HTTP API. The service learns about other
 * machines only through the store.
 */
export class MemberService {
  readonly #config: ServiceSettings;
  readonly #context: ServiceContext;
  readonly #deps: MemberServiceDeps;
  readonly #events: EventLog;
  readonly #view: ClusterView;
  readonly #routers = new RouterRegistry();
  readonly #operator: OperationRunner;
  readonly #postgresReloader: PostgresSettingsReloader;
  #agentProcess: MemberProcess | null = null;
  /** Null if the cluster has no archive. */
  #archiver: ArchiverProcess | null = null;
  /**
   * The ID of the last switchover or primary restart for which the agent was sent a "drained" notification. Drained
   * means that no router has an open transaction on the primary.
   */
  #lastDrainedOperationId: string | null = null;
  #hasStoppedManagingServer = false;
  /** Makes `run` shut down and return. */
  #requestStop: () => void = () => undefined;

  constructor(config: ServiceSettings, context: ServiceContext, deps: MemberServiceDeps) {
    this.#config = config;
    this.#context = context;
    this.#deps = deps;
    const { store, secrets, paths } = deps;
    this.#view = new ClusterView(store, config.settings);
    this.#events = new EventLog(paths.events, event => store.broadcast(config.name, event));
    this.#events.subscribe(event => context.log.event(event));
    this.#postgresReloader = new PostgresSettingsReloader(config.settings.postgres, {
      validatePostgresSettings: deps.validatePostgresSettings,
      members: () => (this.#agentProcess ? [this.#agentProcess] : []),
      onEvent: event => void this.#events.append(event),
    });
    this.#operator = new OperationRunner({
      store,
      events: this.#events,
      secrets: () => secrets.current,
      settings: config.settings,
      validatePostgresSettings: settings => validateSettings(deps.provider, deps.account, settings),
      major: deps.provider.version.major,
      directory: clusterPaths(config.settings.data).root,
      machineTls: config.machineTls,
      infrastructureProbes: {
        certificates: () =>
          [config.machineTls, config.etcdTls]
            .flatMap(files => (files === null ? [] : [files.ca, files.cert]))
            .filter(file => file !== null),
        etcd: () => fetchEtcdNodeStatus(config.etcd.endpoints, etcdOptionsWithCurrentCertificates(config).tls),
      },
      routerAddress: () => this.#routers.address ?? config.settings,
      memberPlacement: { where: 'elsewhere' },
      status: () => this.#status(),
      reports: () => this.#view.recentReports(),
      topology: () => this.#view.topology(),
      stop: () => this.#requestStop(),
      watchStatements: () => () => undefined,
    });
  }

  async run(): Promise<void> {
    const { store, paths } = this.#deps;
    const { name } = this.#config;
    const { stopSignal, log } = this.#context;
    const stopRequested = new Promise<void>(resolve => {
      this.#requestStop = resolve;
      if (stopSignal.aborted) resolve();
      else stopSignal.addEventListener('abort', () => resolve(), { once: true });
    });
    const joinChange = await joinCluster(
      store,
      this.#config,
      this.#configuredStandbySource,
      readPersistedMemberState(paths, name),
      stopSignal,
    );
    this.#logIfStandbySettingIgnored(store.current.state);
    if (joinChange) this.#emitJoinEvents(joinChange.before, joinChange.after);
    const stopWatchers = [
      store.watch(this.#createStoreListener()),
      store.watchTopicMessages(notice => this.#onTopicMessage(notice.topic, notice.from, notice)),
    ];
    const api = await this.#startApi();
    this.#agentProcess = this.#startAgent();
    this.#startOrUpdateArchiver();
    stopWatchers.push(this.#startSecretRotationAndWatch(api.port), mirrorStateToDisk(paths, store, log));
    reloadOnSignalOrFileChange(
      this.#config.configPath,
      stopSignal,
      () => void this.#postgresReloader.reload(() => this.#deps.readConfig().settings),
    );
    const stopTracing = await this.#startTracing();
    this.#context.info(`Member ${name} runs; its API listens on port ${api.port}.`);
    await stopRequested;
    if (this.#hasStoppedManagingServer) {
      this.#context.info('The cluster was released: PostgreSQL keeps running, and this service exits.');
      await this.#agentProcess.killAgentOnly();
    } else {
      this.#context.info('Stopping…');
      await this.#switchOverIfPrimary();
      this.#events.append(createUnsavedEvent('cluster-stopping', name, `The service of ${name} is stopped.`));
      await this.#agentProcess.stop(SHUTDOWN_TIMEOUT_MS);
    }
    await this.#archiver?.stop();
    for (const stopWatcher of stopWatchers) stopWatcher();
    await api.close();
    await stopTracing();
    if (this.#isRemovedFromCluster) rmSync(memberDirectory(this.#deps.paths, name), { recursive: true, force: true });
  }

  get #configuredStandbySource(): SourceConnectionSpec | null {
    return initialStandbyClusterState(this.#config.settings).standby?.source ?? null;
  }

  /**
   * Logs a message if the configuration file sets `standby.of` although this cluster is not a standby. The setting is
   * then ignored. This is typical after a standby cluster has been promoted. A null `rule` means that the cluster is
   * new and has not elected a primary yet.
   */
  #logIfStandbySettingIgnored({ standby, rule }: ClusterState): void {
    if (this.#configuredStandbySource === null || standby || rule === null) return;
    this.#context.info(
      'The file names a source (standby.of), but this cluster takes writes itself, so the setting is ignored. See `understudy demote`.',
    );
  }

  /**
   * During `understudy release`, waits until all members have stopped managing their servers. The API stays up
   * meanwhile, so that a client that sent the request to this member receives its response.
   */
  async #waitUntilAllMembersUnmanaged(): Promise<void> {
    const { store } = this.#deps;
    const deadlineAtMs = monotonicMs() + RELEASE_WAIT_MS;
    while (
      monotonicMs() < deadlineAtMs &&
      !haveMembersStoppedManagingServers(store.current.state, Object.keys(store.current.state.members))
    )
      await sleep(RELEASE_POLL_MS, this.#context.stopSignal);
    await sleep(RELEASE_GRACE_MS, this.#context.stopSignal);
  }

  /**
   * If this member is the primary, switches over before the shutdown, so that clients see a short pause instead of a
   * failover. The switchover is attempted if any replica is running. A synchronous standby is not required, because
   * asynchronous clusters have none. The agents decide whether a replica is eligible. If no replica is, the primary
   * just stops.
   */
  async #switchOverIfPrimary(): Promise<void> {
    const { primary, members } = this.#status();
    const hasRunningReplica = members.some(({ role, state }) => role === 'replica' && state === 'running');
    if (primary !== this.#config.name || !hasRunningReplica) return;
    await this.#operator
      .perform({ kind: 'switchover', to: null }, SWITCHOVER_TIMEOUT_MS)
      .catch((error: Error) => this.#context.info(`No other member could take over: ${error.message}`));
  }

  get #isRemovedFromCluster(): boolean {
    return !this.#deps.store.current.state.members[this.#config.name];
  }

  #createStoreListener(): StoreListener {
    return {
      onState: ({ state }) => {
        if (this.#isRemovedFromCluster) this.#requestStop();
        this.#notifyAgentIfRoutersDrained(state);
        this.#startOrUpdateArchiver();
      },
      onReport: report => {
        this.#view.recordReport(report);
        this.#startOrUpdateArchiver();
      },
    };
  }

  #onTopicMessage(topic: string, from: string, notice: Parameters<RouterRegistry['onTopicMessage']>[0]): void {
    if (topic === ROUTERS_TOPIC) {
      this.#routers.onTopicMessage(notice);
      this.#notifyAgentIfRoutersDrained(this.#deps.store.current.state);
    } else if (topic === EVENTS_TOPIC && from !== this.#config.name)
      this.#events.appendWithoutBroadcast(notice.content as UnsavedEvent);
  }

  /**
   * If a switchover or a restart of the primary is pending in the cluster state, notifies the agent once no router has
   * an open transaction on the primary. If there are no routers, the agent is notified immediately.
   */
  #notifyAgentIfRoutersDrained(state: ClusterState): void {
    const operation = findOperationRequiringDrain(state);
    if (
      operation === null ||
      operation.id === this.#lastDrainedOperationId ||
      !this.#routers.haveAllDrained(operation.id)
    )
      return;
    this.#lastDrainedOperationId = operation.id;
    this.#agentProcess?.notifyDrained(operation.id);
  }

  #emitJoinEvents(before: ClusterState, after: ClusterState): void {
    const cause = {
      by: this.#config.name,
      atMs: Date.now(),
      reason: `${this.#config.name} has started and is joining.`,
      inputs: {},
    };
    for (const event of deriveStateChangeEvents(before, after, cause)) this.#events.append(event);
  }

  /**
   * Starts this member's part in secret rotation, and watches the secrets. New secrets are passed to the agent and the
   * archiver, and the runtime file is rewritten with the current API token. Returns a function that stops the rotation
   * and the watch.
   */
  #startSecretRotationAndWatch(apiPort: number): () => void {
    const { store, secrets } = this.#deps;
    const abortController = new AbortController();
    const onEvent = (event: UnsavedEvent): void => void this.#events.append(event);
    void runSecretRotation(
      { memberId: this.#config.name, store, secrets, routers: this.#routers, onEvent },
      abortController.signal,
    );
    const stopWatching = secrets.watch(this.#context.log, () => {
      const { credentials } = this.#agentOptions;
      this.#agentProcess?.setCredentials(credentials);
      this.#archiver?.setCredentials(credentials);
      this.#writeRuntimeFile(apiPort);
    });
    return () => {
      abortController.abort();
      stopWatching();
    };
  }

  get #agentOptions(): AgentOptions {
    const { current, otherGenerations, olderGenerations } = this.#deps.secrets;
    const members = Object.values(this.#deps.store.current.state.members);
    const membersOnMachine = members.filter(({ host }) => host === this.#config.settings.host).length;
    const options = buildAgentOptions(this.#config, { ...this.#deps, secrets: current, membersOnMachine });
    const credentials = {
      ...options.credentials,
      otherAgentPasswords: otherGenerations.map(other => deriveAgentLogin(other).password),
      agentPasswordsBeforeSuperuserRotation: olderGenerations
        .filter(old => old.superuser !== current.superuser)
        .map(old => deriveAgentLogin(old).password),
    };
    return { ...options, credentials };
  }

  #startAgent(): MemberProcess {
    const { store, paths } = this.#deps;
    const { name } = this.#config;
    return new MemberProcess({
      spec: buildMemberSpec(this.#config),
      store,
      logDirectory: paths.log,
      agent: { ...this.#agentOptions, postgres: this.#postgresReloader.current },
      onEvent: event => void this.#events.append(event),
      onReleased: () => {
        this.#hasStoppedManagingServer = true;
        void this.#waitUntilAllMembersUnmanaged().then(() => this.#requestStop());
      },
      onAgentExit: () => this.#view.recordAgentExit(name),
    });
  }

  #startArchiver(): ArchiverProcess | null {
    const { store, paths } = this.#deps;
    const { settings, machineTls } = this.#config;
    const archiver = buildArchiverOptions(store.current.state, settings, {
      ...this.#deps,
      secrets: this.#deps.secrets.current,
      tls: machineTls,
      sequenceFile: null,
    });
    if (archiver === null) return null;
    return new ArchiverProcess({
      archiver,
      store,
      logDirectory: paths.log,
      onEvent: event => void this.#events.append(event),
    });
  }

  /**
   * Starts the archiver once the cluster state names an archive, and sends the archiver the current primary and
   * replicas. An archive may be added to the state at any time, by any member that has one in its configuration file.
   */
  #startOrUpdateArchiver(): void {
    if (this.#agentProcess !== null) this.#archiver ??= this.#startArchiver();
    const { state } = this.#deps.store.current;
    this.#archiver?.setServers({
      ...selectServersToArchiveFrom(state, this.#view.reports(), this.#config.name),
      state,
    });
  }

  /**
   * The host name under which clients reach the API. If the API listens on a wildcard address, the member's host name
   * is used, because the wildcard would not match the API's certificate.
   */
  get #apiHost(): string {
    const { host, httpHost } = this.#config.settings;
    return isWildcardAddress(httpHost) ? host : httpHost;
  }

  /** The API's certificate files, or null for plain HTTP. */
  get #apiTlsFiles(): TlsFiles | null {
    return this.#config.httpTls === 'machine' ? this.#config.machineTls : null;
  }

  async #startApi(): Promise<ApiServer> {
    const { settings } = this.#config;
    const { version } = this.#context;
    const options = {
      host: settings.httpHost,
      dashboardDirectory: dashboardDirectory(),
      version,
      member: this.#config.name,
    };
    const app = createApi(this.#operator, options);
    const files = this.#apiTlsFiles;
    const tls = files && loadApiTls(files);
    const api = await serveApi(
      app,
      { host: await resolveListenAddress(settings.httpHost), port: settings.httpPort },
      tls,
      this.#operator,
    );
    if (files && tls) {
      const stopWatching = watchApiCertificate(api, files, tls, message => this.#context.log.warn(message));
      this.#context.stopSignal.addEventListener('abort', stopWatching, { once: true });
    }
    return api;
  }

  #writeRuntimeFile(port: number): void {
    const { paths, secrets } = this.#deps;
    const { settings } = this.#config;
    const files = this.#apiTlsFiles;
    writeRuntimeFile(paths.runtimeFile, {
      pid: process.pid,
      http: { host: this.#apiHost, port, ...(files ? { ca: files.ca } : {}) },
      router: { host: settings.host, port: settings.port },
      token: secrets.current.token,
      startedAtMs: Math.round(performance.timeOrigin),
    });
  }

  /**
   * Starts tracing if the environment variables enable it, and returns a function that stops tracing. A member traces
   * only changes of primary. It traces no statements, because those pass through the proxies.
   */
  async #startTracing(): Promise<() => Promise<void>> {
    const settings = readTraceSettings(process.env);
    if (settings === null) return async () => undefined;
    const { startTracing } = await import('../telemetry/traces.ts');
    const { version, log } = this.#context;
    return startTracing(this.#operator, {
      settings,
      version,
      member: this.#config.name,
      warn: message => log.warn(message),
    });
  }

  #status(): StatusDocument {
    const { store, paths } = this.#deps;
    const { settings, name } = this.#config;
    const pid = this.#agentProcess?.pid ?? null;
    const scheme = this.#apiTlsFiles ? 'https' : 'http';
    return this.#view.status({
      agentPids: new Map(pid === null ? [] : [[name, pid]]),
      router: this.#routers.status,
      endpoints: {
        router: this.#operator.url('router'),
        http: `${scheme}://${formatHostPort(this.#apiHost, settings.httpPort)}`,
      },
      dataDirectory: paths.root,
      archive: this.#archiver?.status ?? null,
      storeContact: { member: name, sinceContactMs: monotonicMs() - store.lastReceivedAtMs },
    });
  }
}
