// Controls the proxy child process, which runs the router, from its parent: starts the proxy, gives it access to the
// cluster state store over IPC, forwards reloads, receives its statistics, and replaces it if it hangs.

import { randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { pick, type Store, UnderstudyError, type UnsavedEvent } from '@understudy/core/cluster';
import {
  type Address,
  type ExternalClusterStatus,
  type FullRouter,
  findLargestGroup,
  type StatementSample,
} from '@understudy/core/routing';
import { describeExpiry } from '@understudy/postgres/client';
import type { ProxyStats } from '@understudy/proxy';
import type { ClientsRequest, ClientsResponse } from '@understudy/proxy/activity';
import { type ProxyOptions, resolveWorkerCount } from '@understudy/proxy/options';
import type { ServerDiscoveryConfig } from '@understudy/router';
import { type IpcLink, notifyListeners, openChannel, serveStore } from '@understudy/store';
import type { RouterStatus } from '../../api/types.ts';
import { type MessageFromProxy, type MessageToProxy, type StoreTopologyConfig } from '../../proxy-process/messages.ts';
import { Watchdog } from '../../proxy-process/watchdog.ts';
import { createUnsavedEvent } from './member-process.ts';
import { FIRST_INHERITED_FD, SupervisedProcess, type SupervisedProcessOptions } from './supervised-process.ts';

const STOP_TIMEOUT_MS = 5000;
const LIST_CLIENTS_TIMEOUT_MS = 2500;
const CERTIFICATE_INTERVAL_MS = 10_000;
/** After this many exits in a row without listening, the router counts as unable to start. */
const MAX_FAILED_STARTS = 5;

/** The status of a router that does not accept clients yet. */
export const STARTING_ROUTER_STATUS: RouterStatus = {
  clients: 0,
  reads: {},
  writes: 0,
  held: 0,
  pid: null,
  outages: ['The router is not listening yet: clients cannot connect.'],
};

export interface ProxyProcessOptions extends Pick<SupervisedProcessOptions, 'onObstacle'> {
  readonly proxy: ProxyOptions;
  readonly topology: (StoreTopologyConfig & { readonly store: Store }) | ServerDiscoveryConfig;
  /**
   * The descriptor of an already bound socket, which the proxy process inherits each time it starts. Null if the proxy
   * binds the port itself.
   */
  readonly listenFd: number | null;
  /** With null, the proxy's output goes to this process's standard error. */
  readonly logDirectory: string | null;
  readonly onEvent: (event: UnsavedEvent) => void;
  /**
   * Called when the router has no open transaction left on the primary. `intentId` identifies the operator request that
   * was waiting for those transactions to end.
   */
  readonly onDrained?: (intentId: string) => void;
}

/** Runs the proxy in a separate process, so that a busy proxy never delays an agent. */
export class ProxyProcess {
  readonly #options: ProxyProcessOptions;
  readonly #child: SupervisedProcess;
  #proxyOptions: ProxyOptions;
  /**
   * Resolves when the proxy first listens. Rejects with `supervisor-failed` if the proxy fails, exits or is stopped
   * before it listens.
   */
  readonly listening: Promise<void>;
  #listeningResolvers: { resolve: () => void; reject: (error: Error) => void } | null = null;
  #controlChannel: IpcLink | null = null;
  #stats: Omit<ProxyStats, 'full'> | null = null;
  #full: FullRouter | undefined;
  #isListening = false;
  #hasExited = false;
  #failedStarts = 0;
  #watchdog: Watchdog | null = null;
  #hasUnresponsiveWorker = false;
  #expiringCertificate: string | null = null;
  readonly #certificateTimer = setInterval(() => this.#checkCertificates(), CERTIFICATE_INTERVAL_MS).unref();
  /** Emits each response to `ask-clients` under the ID of its request. */
  readonly #clientLists = new EventEmitter();
  readonly #statementListeners = new Set<(sample: StatementSample) => void>();

  constructor(options: ProxyProcessOptions) {
    this.#options = options;
    this.#proxyOptions = options.proxy;
    this.listening = new Promise<void>((resolve, reject) => {
      this.#listeningResolvers = { resolve, reject };
    });
    this.listening.catch(() => undefined);
    this.#child = new SupervisedProcess({
      name: 'router',
      programPath: 'proxy/main',
      logFile: options.logDirectory && join(options.logDirectory, 'proxy.log'),
      inheritedFds: options.listenFd === null ? [] : [options.listenFd],
      onStart: link => this.#onStart(link),
      onObstacle: options.onObstacle,
      onExit: cause => {
        this.#failedStarts = this.#isListening ? 0 : this.#failedStarts + 1;
        if (this.#failedStarts >= MAX_FAILED_STARTS)
          options.onObstacle(`The router cannot be started again: it keeps ending before it listens (${cause})`);
        this.#hasExited = true;
        this.#stats = null;
        this.#isListening = false;
        this.#hasUnresponsiveWorker = false;
        this.#watchdog?.stop();
        this.#rejectListening(`the router ended (${cause})`);
        options.onEvent(
          createUnsavedEvent(
            'router-warning',
            null,
            `The router exited (${cause}) and is restarted. Its clients were disconnected, and must connect again.`,
          ),
        );
      },
    });
  }

  /** The router's view of external servers, or null before its first report. */
  get externalCluster(): ExternalClusterStatus | null {
    return this.#stats?.externalCluster ?? null;
  }

  status(): RouterStatus {
    const { pid } = this.#child;
    if (!this.#isListening) return { ...STARTING_ROUTER_STATUS, pid };
    const outages = this.#watchdog?.isUnresponsive
      ? { outages: ['The router does not respond.'] }
      : this.#hasUnresponsiveWorker && { outages: ['A worker of the router does not respond.'] };
    if (this.#stats === null) return { clients: 0, reads: {}, writes: 0, held: 0, pid, ...outages };
    const { clients, reads, writes, held, listening: _address, externalCluster: _servers, ...traffic } = this.#stats;
    return {
      clients,
      reads,
      writes,
      held,
      pid,
      ...(this.#full && { full: this.#full }),
      traffic,
      ...outages,
      ...(this.#expiringCertificate !== null && { expiringCertificate: this.#expiringCertificate }),
    };
  }

  #checkCertificates(): void {
    const { tls, serverTls } = this.#proxyOptions;
    this.#expiringCertificate =
      (tls && describeExpiry(tls, Date.now())) ??
      (serverTls && 'cert' in serverTls ? describeExpiry(serverTls, Date.now()) : null);
  }

  /** Notifies the router that its copy of the cluster state was known to be current `ageMs` milliseconds ago. */
  confirmClusterStateCurrent(ageMs: number): void {
    const atNs = process.hrtime.bigint() - BigInt(Math.round(ageMs * 1e6));
    this.#controlChannel?.send({ kind: 'view-confirmed', atNs } satisfies MessageToProxy);
  }

  /**
   * Sends new options to the running proxy, and keeps them for when the proxy is restarted. Changes to the address and
   * the number of workers are ignored.
   */
  async reload(options: ProxyOptions): Promise<void> {
    this.#proxyOptions = {
      ...options,
      ...pick(this.#proxyOptions, 'name', 'host', 'port', 'workers', 'discoveredPeers'),
    };
    this.#controlChannel?.send({ kind: 'reload', options: this.#proxyOptions } satisfies MessageToProxy);
    void this.#warnOfUnknownRoleReplicas();
    // Each worker handles its messages in order, so its answer to any request follows its reload.
    const length = this.#isListening ? resolveWorkerCount(this.#proxyOptions) : 0;
    await Promise.all(
      Array.from({ length }, (_, workerIndex) => this.askClients({ kind: 'list-backends', workerIndex })),
    );
  }

  get options(): ProxyOptions {
    return this.#proxyOptions;
  }

  /** An unknown name is not an error, because the member may join later. */
  async #warnOfUnknownRoleReplicas(): Promise<void> {
    const { topology, onEvent } = this.#options;
    const entries = Object.entries(this.#proxyOptions.roleReplicas);
    const current =
      entries.length === 0 || topology.kind !== 'store' ? null : await topology.store.read().catch(() => null);
    for (const [role, member] of entries) {
      if (current === null || Object.hasOwn(current.state.members, member)) continue;
      const message = `routing.roleReplicas names ${member}, which is not a member. The reads of ${role} use the other replicas.`;
      onEvent(createUnsavedEvent('router-warning', null, message));
    }
  }

  /** Sets the addresses of the cluster's other proxies. */
  setPeers(discoveredPeers: readonly Address[]): void {
    if (isDeepStrictEqual(discoveredPeers, this.#proxyOptions.discoveredPeers)) return;
    this.#proxyOptions = { ...this.#proxyOptions, discoveredPeers };
    this.#controlChannel?.send({ kind: 'reload', options: this.#proxyOptions } satisfies MessageToProxy);
  }

  /**
   * Sends samples of routed statements to the listener until the returned function is called. The router samples only
   * while there is a listener.
   */
  watchStatements(listener: (sample: StatementSample) => void): () => void {
    this.#statementListeners.add(listener);
    if (this.#statementListeners.size === 1)
      this.#controlChannel?.send({ kind: 'watch', active: true } satisfies MessageToProxy);
    return () => {
      if (this.#statementListeners.delete(listener) && this.#statementListeners.size === 0)
        this.#controlChannel?.send({ kind: 'watch', active: false } satisfies MessageToProxy);
    };
  }

  /** Never rejects. */
  askClients(request: ClientsRequest): Promise<ClientsResponse | null> {
    const id = randomUUID();
    this.#controlChannel?.send({ kind: 'ask-clients', id, request } satisfies MessageToProxy);
    return once(this.#clientLists, id, { signal: AbortSignal.timeout(LIST_CLIENTS_TIMEOUT_MS) }).then(
      ([response]) => response,
      () => null,
    );
  }

  /** Stops the proxy, giving clients `drainMs` to finish their work. */
  async stop(drainMs = 0): Promise<void> {
    clearInterval(this.#certificateTimer);
    this.#rejectListening('the router was stopped');
    this.#watchdog?.stop();
    this.#controlChannel?.send({ kind: 'stop', drainMs } satisfies MessageToProxy);
    await this.#child.stop(drainMs + STOP_TIMEOUT_MS);
  }

  #onStart(link: IpcLink): void {
    const { store, ...topology } = { store: null, ...this.#options.topology };
    const listenFd = this.#options.listenFd === null ? null : FIRST_INHERITED_FD;
    const control = openChannel(link, 'control');
    this.#controlChannel = control;
    control.onMessage(message => this.#onMessage(message as MessageFromProxy));
    // This must be the first message, because the proxy cannot process any other message without its options.
    control.send({ kind: 'begin', options: this.#proxyOptions, listenFd, topology } satisfies MessageToProxy);
    if (store !== null) serveStore(store, openChannel(link, 'store'));
    this.#watchdog = new Watchdog({
      ping: () => control.send({ kind: 'ping' } satisfies MessageToProxy),
      onHung: () => {
        this.#options.onEvent(
          createUnsavedEvent('router-warning', null, 'The router does not respond, so it is killed and restarted.'),
        );
        this.#child.kill();
      },
    });
    if (this.#statementListeners.size > 0) control.send({ kind: 'watch', active: true } satisfies MessageToProxy);
  }

  #rejectListening(reason: string): void {
    this.#listeningResolvers?.reject(
      new UnderstudyError('supervisor-failed', { why: reason, log: this.#options.logDirectory ?? 'the output above' }),
    );
  }

  #onStats({ full, ...stats }: ProxyStats): void {
    const largest = full && findLargestGroup(full.groups);
    this.#stats = stats;
    this.#full = full && largest && { maxClients: full.maxClients, largest };
  }

  #onMessage(message: MessageFromProxy): void {
    const { onEvent, onDrained } = this.#options;
    switch (message.kind) {
      case 'listening':
        if (this.#hasExited) onEvent(createUnsavedEvent('router-recovered', null, 'The router accepts clients again.'));
        this.#isListening = true;
        this.#watchdog?.onResponse(message.task);
        this.#listeningResolvers?.resolve();
        void this.#warnOfUnknownRoleReplicas();
        return;
      case 'pong':
        this.#watchdog?.onResponse(message.task);
        this.#hasUnresponsiveWorker = message.hasUnresponsiveWorker;
        return;
      case 'stats':
        this.#onStats(message.stats);
        return;
      case 'statements':
        notifyListeners(this.#statementListeners, watcher => watcher(message.sample));
        return;
      case 'clients':
        this.#clientLists.emit(message.id, message.response);
        return;
      case 'event':
        onEvent(message.event);
        return;
      case 'drained':
        onDrained?.(message.intentId);
        return;
      case 'obstacle':
        this.#options.onObstacle(message.obstacle);
        return;
      case 'reload-failed':
        onEvent(
          createUnsavedEvent('router-warning', null, `The router keeps its previous settings: ${message.message}`),
        );
        return;
      case 'failed':
        this.#rejectListening(message.message);
        onEvent(createUnsavedEvent('router-warning', null, message.message));
        return;
      default:
        message satisfies never;
    }
  }
}
