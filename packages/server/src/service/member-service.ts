// The long-running service behind `understudy member`: one member of a multi-machine cluster, with its agent, its archiver and the HTTP API. It is the counterpart of the single-machine supervisor, with the cluster state in etcd.

import { rmSync } from 'node:fs';
import {
  type ClusterState,
  type EventDraft,
  eventsOfChange,
  type Settings,
  type SourceSpec,
  type StoreListener,
} from '@understudy/core/cluster';
import { drainingIntent } from '@understudy/core/routing';
import type { AgentOptions } from '../agent/messages.ts';
import { type ApiServer, createApi, serveApi } from '../api/index.ts';
import type { StatusDocument } from '../api/types.ts';
import type { Log } from '../log/log.ts';
import { onReload } from '../settings/reloads.ts';
import { agentLogin } from '../postgres/credentials.ts';
import { type Provider } from '../postgres/index.ts';
import { nodesStatus } from '../store/etcd/nodes.ts';
import type { EtcdStore } from '../store/etcd/store.ts';
import { dashboardDirectory } from '../supervisor/index.ts';
import { archivedServers, archiverOptions } from '../supervisor/archive.ts';
import { ArchiverProcess } from '../supervisor/archiver-process.ts';
import { EventLog } from '../supervisor/event-log.ts';
import { Hearing } from '../supervisor/hearing.ts';
import { draft, MemberProcess } from '../supervisor/member-process.ts';
import { Operator } from '../supervisor/operator.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../supervisor/paths.ts';
import { authority } from '../supervisor/ports.ts';
import { writeRuntime } from '../supervisor/runtime-file.ts';
import { ServerSettings } from '../supervisor/server-settings.ts';
import { standbyState } from '../supervisor/standby-source.ts';
import { isWildcard } from '../supervisor/tls.ts';
import { traceSettings } from '../telemetry/settings.ts';
import { agentOptions } from './agent-options.ts';
import { apiTls, followApiCertificate } from './api-certificate.ts';
import { etcdOptions } from './etcd-certificate.ts';
import { listenAddress } from './listen-address.ts';
import type { MachineSecrets } from './machine-secrets.ts';
import { takePartInRotations } from './rotation.ts';
import { keepStateCopy, readRemembered } from './state-copy.ts';
import { join as joinCluster, specOf } from './membership.ts';
import { pause } from '../waiting.ts';
import { NEWS, Routers, ROUTERS } from './routers.ts';
import type { ServiceSettings, TlsFiles } from './settings.ts';

/** How long PostgreSQL gets to shut down cleanly when the service stops. */
const SHUTDOWN_DEADLINE_MS = 20_000;

/** How long the switchover at shutdown may take before the primary is stopped anyway. */
const HAND_OVER_MS = 15_000;

/** A released member keeps its API up for at most this long while the other members are released, plus a short grace period. */
const RELEASE_WAIT_MS = 60_000;
const RELEASE_POLL_MS = 50;
const RELEASE_GRACE_MS = 200;

const monotonicMs = (): number => performance.now();

/** Returns true if the cluster is being released and all the given members have completed their release. */
export function isReleasedBy({ released }: ClusterState, members: readonly string[]): boolean {
  return released !== undefined && members.every(id => released.done.includes(id));
}

export interface ServiceContext {
  readonly version: string;
  /** Aborting this signal stops the service. */
  readonly stop: AbortSignal;
  readonly log: Log;
  /** Writes a message to the log at info level. */
  readonly say: (message: string) => void;
}

/** The resources of a member's service, after the startup checks have passed. */
export interface MemberParts {
  readonly paths: ClusterPaths;
  readonly secrets: MachineSecrets;
  readonly provider: Provider;
  /** The address that PostgreSQL listens on. */
  readonly listenHost: string;
  readonly store: EtcdStore;
  /** Reads the configuration file again. */
  readonly load: () => ServiceSettings;
  /** Throws if PostgreSQL would reject these settings. */
  readonly check: (settings: Settings) => Promise<void>;
}

/** Runs one member: the agent process with its PostgreSQL server, and the HTTP API. Everything about other machines arrives through the store. */
export class MemberService {
  readonly #config: ServiceSettings;
  readonly #context: ServiceContext;
  readonly #parts: MemberParts;
  readonly #events: EventLog;
  readonly #hearing: Hearing;
  readonly #routers = new Routers();
  readonly #operator: Operator;
  readonly #postgres: ServerSettings;
  #member: MemberProcess | null = null;
  /** Null if the cluster has no archive. */
  #archiver: ArchiverProcess | null = null;
  /** The ID of the switchover for which the agent was last notified that all routers have drained. */
  #toldDrained: string | null = null;
  #isReleased = false;
  /** Makes `run` shut down and return. */
  #end: () => void = () => undefined;

  constructor(config: ServiceSettings, context: ServiceContext, parts: MemberParts) {
    this.#config = config;
    this.#context = context;
    this.#parts = parts;
    const { store, secrets, paths } = parts;
    this.#hearing = new Hearing(store, config.settings);
    this.#events = new EventLog(paths.events, event => store.tell(config.name, event));
    this.#events.subscribe(event => context.log.event(event));
    this.#postgres = new ServerSettings(config.settings.postgres, {
      check: parts.check,
      members: () => (this.#member ? [this.#member] : []),
      onEvent: event => void this.#events.append(event),
    });
    this.#operator = new Operator({
      store,
      events: this.#events,
      secrets: () => secrets.current,
      settings: config.settings,
      major: parts.provider.version.major,
      directory: clusterPaths(config.settings.data).root,
      machineTls: config.machineTls,
      dependencies: {
        certificates: () =>
          [config.machineTls, config.etcdTls]
            .flatMap(files => (files === null ? [] : [files.ca, files.cert]))
            .filter(file => file !== null),
        etcd: () => nodesStatus(config.etcd.endpoints, etcdOptions(config).tls),
      },
      router: () => this.#routers.address ?? config.settings,
      newMembers: { where: 'elsewhere' },
      status: () => this.#status(),
      heard: () => this.#hearing.recent(),
      topology: () => this.#hearing.topology(),
      stop: () => this.#end(),
      watchStatements: () => () => undefined,
    });
  }

  async run(): Promise<void> {
    const { store, paths } = this.#parts;
    const { name } = this.#config;
    const { stop, log } = this.#context;
    const ended = new Promise<void>(resolve => {
      this.#end = resolve;
      if (stop.aborted) resolve();
      else stop.addEventListener('abort', () => resolve(), { once: true });
    });
    const change = await joinCluster(store, this.#config, this.#sourceOfFile, readRemembered(paths, name), stop);
    this.#warnOfSource(store.current.state);
    if (change) this.#tellJoin(change.before, change.after);
    const unwatch = [store.watch(this.#listener()), store.watchNotices(notice => this.#hearNotice(notice.topic, notice.from, notice))];
    const api = await this.#startApi();
    this.#member = this.#startMember();
    this.#tellArchiver();
    unwatch.push(this.#followSecrets(api.port), keepStateCopy(paths, store, log));
    onReload(this.#config.file, stop, () => void this.#postgres.reload(() => this.#parts.load().settings));
    const endTraces = await this.#trace();
    this.#context.say(`Member ${name} runs; its API listens on port ${api.port}.`);
    await ended;
    if (this.#isReleased) {
      this.#context.say('The cluster was released: PostgreSQL keeps running, and this service exits.');
      await this.#member.abandon();
    } else {
      this.#context.say('Stopping…');
      await this.#handOver();
      this.#events.append(draft('cluster-stopping', name, `The service of ${name} is stopped.`));
      await this.#member.stop(SHUTDOWN_DEADLINE_MS);
    }
    await this.#archiver?.stop();
    for (const end of unwatch) end();
    await api.close();
    await endTraces();
    if (this.#hasLeft) rmSync(memberDirectory(this.#parts.paths, name), { recursive: true, force: true });
  }

  get #sourceOfFile(): SourceSpec | null {
    return standbyState(this.#config.settings).standby?.source ?? null;
  }

  /** The configuration file may still name a source after the cluster was promoted. The setting is then ignored. */
  #warnOfSource({ standby, rule }: ClusterState): void {
    if (this.#sourceOfFile === null || standby || rule === null) return;
    this.#context.say(
      'The file names a source (standby.of), but this cluster takes writes itself, so the setting is ignored. See `understudy demote`.',
    );
  }

  /** Keeps the API up until all members are released, so that a client that requested the release here gets its response. */
  async #whenAllReleased(): Promise<void> {
    const { store } = this.#parts;
    const end = monotonicMs() + RELEASE_WAIT_MS;
    while (monotonicMs() < end && !isReleasedBy(store.current.state, Object.keys(store.current.state.members)))
      await pause(RELEASE_POLL_MS, this.#context.stop);
    await pause(RELEASE_GRACE_MS, this.#context.stop);
  }

  /** A primary that is stopped deliberately switches over first, so that clients see a short pause instead of an election. The agents decide whether a replica is eligible (with async durability no replica is a synchronous standby). If none is, the primary just stops. */
  async #handOver(): Promise<void> {
    const { primary, members } = this.#status();
    const hasSuccessor = members.some(({ role, state }) => role === 'replica' && state === 'running');
    if (primary !== this.#config.name || !hasSuccessor) return;
    await this.#operator
      .perform({ kind: 'switchover', to: null }, HAND_OVER_MS)
      .catch((error: Error) => this.#context.say(`No other member could take over: ${error.message}`));
  }

  get #hasLeft(): boolean {
    return !this.#parts.store.current.state.members[this.#config.name];
  }

  #listener(): StoreListener {
    return {
      state: ({ state }) => {
        if (this.#hasLeft) this.#end();
        this.#noteDrained(state);
        this.#tellArchiver();
      },
      report: report => {
        this.#hearing.note(report);
        this.#tellArchiver();
      },
    };
  }

  #hearNotice(topic: string, from: string, notice: Parameters<Routers['hear']>[0]): void {
    if (topic === ROUTERS) {
      this.#routers.hear(notice);
      this.#noteDrained(this.#parts.store.current.state);
    } else if (topic === NEWS && from !== this.#config.name) this.#events.hear(notice.content as EventDraft);
  }

  /** Notifies the agent once every router has drained for the current switchover, or at once if there are no routers. */
  #noteDrained(state: ClusterState): void {
    const intent = drainingIntent(state);
    if (intent === null || intent.id === this.#toldDrained || !this.#routers.haveDrained(intent.id)) return;
    this.#toldDrained = intent.id;
    this.#member?.drained(intent.id);
  }

  #tellJoin(before: ClusterState, after: ClusterState): void {
    const cause = { by: this.#config.name, atMs: Date.now(), reason: `${this.#config.name} has started and is joining.`, inputs: {} };
    for (const event of eventsOfChange(before, after, cause)) this.#events.append(event);
  }

  /** Takes part in secret rotation and passes new secrets to this machine's processes. Returns a function that stops both. */
  #followSecrets(apiPort: number): () => void {
    const { store, secrets } = this.#parts;
    const end = new AbortController();
    const onEvent = (event: EventDraft): void => void this.#events.append(event);
    void takePartInRotations({ self: this.#config.name, store, secrets, routers: this.#routers, onEvent }, end.signal);
    const unfollow = secrets.follow(this.#context.log, () => {
      const { credentials } = this.#agentOptions;
      this.#member?.useCredentials(credentials);
      this.#archiver?.useCredentials(credentials);
      this.#writeRuntime(apiPort);
    });
    return () => {
      end.abort();
      unfollow();
    };
  }

  get #agentOptions(): AgentOptions {
    const { current, others, retired } = this.#parts.secrets;
    const options = agentOptions(this.#config, { ...this.#parts, secrets: current });
    const credentials = {
      ...options.credentials,
      otherAgentPasswords: others.map(other => agentLogin(other).password),
      agentPasswordsBeforeSuperuser: retired.filter(old => old.superuser !== current.superuser).map(old => agentLogin(old).password),
    };
    return { ...options, credentials };
  }

  #startMember(): MemberProcess {
    const { store, paths } = this.#parts;
    const { name } = this.#config;
    return new MemberProcess({
      spec: specOf(this.#config),
      store,
      logDirectory: paths.log,
      agent: { ...this.#agentOptions, postgres: this.#postgres.current },
      onEvent: event => void this.#events.append(event),
      onReleased: () => {
        this.#isReleased = true;
        void this.#whenAllReleased().then(() => this.#end());
      },
      onEnded: () => this.#hearing.noteEnd(name),
    });
  }

  #startArchiver(): ArchiverProcess | null {
    const { store, paths } = this.#parts;
    const { settings, machineTls } = this.#config;
    const archiver = archiverOptions(store.current.state, settings, {
      ...this.#parts,
      secrets: this.#parts.secrets.current,
      tls: machineTls,
    });
    if (archiver === null) return null;
    return new ArchiverProcess({ archiver, store, logDirectory: paths.log, onEvent: event => void this.#events.append(event) });
  }

  /** Starts the archiver once the cluster has an archive, which any member's file may configure, and sends it the current servers. */
  #tellArchiver(): void {
    if (this.#member !== null) this.#archiver ??= this.#startArchiver();
    const { state } = this.#parts.store.current;
    this.#archiver?.use({ ...archivedServers(state, this.#hearing.reports(), this.#config.name), state });
  }

  /** The host name under which clients reach the API. A wildcard address would not match its certificate. */
  get #apiHost(): string {
    const { host, httpHost } = this.#config.settings;
    return isWildcard(httpHost) ? host : httpHost;
  }

  /** The API's certificate files, or null for plain HTTP. */
  get #apiFiles(): TlsFiles | null {
    return this.#config.httpTls === 'machine' ? this.#config.machineTls : null;
  }

  async #startApi(): Promise<ApiServer> {
    const { settings } = this.#config;
    const { version } = this.#context;
    const options = { host: settings.httpHost, dashboardDirectory: dashboardDirectory(), version, member: this.#config.name };
    const app = createApi(this.#operator, options);
    const files = this.#apiFiles;
    const tls = files && apiTls(files);
    const api = await serveApi(app, { host: await listenAddress(settings.httpHost), port: settings.httpPort }, tls);
    if (files && tls) {
      const unfollow = followApiCertificate(api, files, tls, message => this.#context.log.warn(message));
      this.#context.stop.addEventListener('abort', unfollow, { once: true });
    }
    return api;
  }

  #writeRuntime(port: number): void {
    const { paths, secrets } = this.#parts;
    const { settings } = this.#config;
    const files = this.#apiFiles;
    writeRuntime(paths.runtime, {
      pid: process.pid,
      http: { host: this.#apiHost, port, ...(files ? { ca: files.ca } : {}) },
      router: { host: settings.host, port: settings.port },
      token: secrets.current.token,
      startedAtMs: Math.round(performance.timeOrigin),
    });
  }

  /** Statements are routed on other machines, so a member traces only changes of the primary. */
  async #trace(): Promise<() => Promise<void>> {
    const settings = traceSettings(process.env);
    if (settings === null) return async () => undefined;
    const { startTraces } = await import('../telemetry/traces.ts');
    const { version, log } = this.#context;
    return startTraces(this.#operator, { settings, version, member: this.#config.name, warn: message => log.warn(message) });
  }

  #status(): StatusDocument {
    const { store, paths } = this.#parts;
    const { settings, name } = this.#config;
    const pid = this.#member?.pid ?? null;
    const scheme = this.#apiFiles ? 'https' : 'http';
    return this.#hearing.status({
      agentPids: new Map(pid === null ? [] : [[name, pid]]),
      router: this.#routers.status,
      // Routers come and go with their machines, and clients can use the remaining ones.
      isRouterDown: false,
      endpoints: { router: this.#operator.url('router'), http: `${scheme}://${authority(this.#apiHost, settings.httpPort)}` },
      dataDirectory: paths.root,
      archive: this.#archiver?.status ?? null,
      hearing: { member: name, silentMs: monotonicMs() - store.heardAtMs },
    });
  }
}
