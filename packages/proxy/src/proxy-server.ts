// The TCP server of one proxy worker. It accepts PostgreSQL clients, authenticates them, and gives each client a router
// session.

import { randomUUID } from 'node:crypto';
import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { histogramCount, mergePoolUsage, type RoutableServer, type RouterLoad } from '@understudy/core/routing';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import type { RouterEvent, SessionContext, TopologySource } from '@understudy/router';
import {
  loadSqlParser,
  markSettingsNeededAtLogin,
  noServerAvailableError,
  parseStartupSettings,
  Router,
  RouterCounters,
  StatementSampler,
  serversReplacedError,
  shutdownError,
  tooManyClientsError,
  toStartupFailure,
} from '@understudy/router';
import { type BackendCancelKey, backend } from '@understudy/wire';
import { ActivityService } from './activity/service.ts';
import type { ClientsRequest, ClientsResponse } from './activity/sources.ts';
import { AdminConsole } from './admin/console.ts';
import { explainForRole } from './admin/explain.ts';
import { createServerSource } from './admin/server-source.ts';
import type { AdminRowProviders, ServerTableRow } from './admin/tables.ts';
import { type AuthenticatedClient, ClientAcceptor } from './auth/client-acceptor.ts';
import { ClientTls } from './auth/client-tls.ts';
import { FailedLoginLog, type LoginAttempt } from './auth/failed-login-log.ts';
import { LoginFailure } from './auth/login-errors.ts';
import { PendingSockets } from './auth/pending-sockets.ts';
import { pipeReplicationClientToPrimary, type WalSender } from './auth/replication-passthrough.ts';
import { ScramVerifierStore } from './auth/verifier-store.ts';
import { ClientLimit } from './client-limit.ts';
import { ClientRegistry, type ConnectedClient } from './client-registry.ts';
import { ConnectionLog } from './connection-log.ts';
import { drainClients } from './drain.ts';
import { getProxyName, type ProxyOptions } from './options.ts';
import { ProxyPeers } from './peers/proxy-peers.ts';
import type { ProxyStats } from './proxy-stats.ts';
import { listenOnUnixSocket } from './unix-listener.ts';
import { WorkerPeerHandler } from './workers/peer-handler.ts';
import { createSingleWorkerContext, type WorkerContext } from './workers/worker-context.ts';

const SERVERS_REPLACED =
  'The new primary does not continue the WAL of the previous one, as after an upgrade or a restore. All clients must connect again.';

/** Accepts clients on one port and serves them from the primary and the replicas. */
export class ProxyServer {
  /**
   * The proxy's components all hold this same object and read an option each time they need it. {@link reload} updates
   * the object in place.
   */
  readonly #options: ProxyOptions;
  readonly #topologySource: TopologySource;
  readonly #onEvent: (event: RouterEvent) => void;
  readonly #stats: RouterCounters = new RouterCounters();
  /** Samples the routed statements while a user is watching them. */
  readonly statements: StatementSampler = new StatementSampler();
  readonly #worker: WorkerContext;
  readonly #clients: ClientRegistry;
  readonly #instance = randomUUID();
  readonly #limit: ClientLimit;
  readonly #sockets = new Set<Socket>();
  readonly #peers: ProxyPeers;
  /** The authenticated connections from other proxies. A drain does not wait for them. */
  readonly #peerSockets = new Set<Socket>();
  readonly #pendingSockets: PendingSockets;
  readonly #failedLogins: FailedLoginLog;
  readonly #connectionLog: ConnectionLog;
  readonly #log: (line: string) => void;
  #unixServer: Server | null = null;
  #unsubscribe = (): void => undefined;
  #components: {
    readonly server: Server;
    router: Router;
    readonly verifiers: ScramVerifierStore;
    readonly acceptor: ClientAcceptor;
    readonly peerHandler: WorkerPeerHandler;
  } | null = null;

  constructor(
    options: ProxyOptions,
    topologySource: TopologySource,
    onEvent: (event: RouterEvent) => void = () => undefined,
    workerContext: WorkerContext = createSingleWorkerContext(),
    log: (line: string) => void = () => undefined,
  ) {
    this.#options = { ...options };
    this.#topologySource = topologySource;
    this.#onEvent = onEvent;
    this.#worker = workerContext;
    this.#clients = new ClientRegistry(workerContext);
    this.#peers = new ProxyPeers(this.#options, workerContext, message => onEvent({ kind: 'warning', message }));
    this.#limit = new ClientLimit(this.#options, this.#clients, workerContext);
    this.#pendingSockets = new PendingSockets(this.#options);
    this.#log = log;
    this.#failedLogins = new FailedLoginLog(log);
    const listServers = () => this.#components?.router.context.lookupServers.addresses ?? [];
    this.#connectionLog = new ConnectionLog(this.#options, listServers, log);
  }

  /**
   * Starts listening and resolves with the bound address. Rejects if the port is in use or the certificate is invalid.
   */
  async start(): Promise<{ readonly host: string; readonly port: number }> {
    const parser = await loadSqlParser(message => this.#onEvent({ kind: 'warning', message }));
    const tls = await createClientTls(this.#options);
    const adminConsole: AdminConsole = new AdminConsole(
      this.#createAdminRowProviders(() => router.context),
      new ActivityService({
        routers: async () => [
          { name: getProxyName(this.#options), ask: this.askClients },
          ...(await this.#peers.listRouters()),
        ],
        servers: () => router.serverAddresses.map(server => createServerSource(server.id, server, this.#options)),
      }),
      this.#worker,
      role => verifiers.lookupInheritedRoles(role),
    );
    const createRouter = (): Router =>
      new Router({
        options: this.#options,
        topologySource: this.#topologySource,
        parser,
        onEvent: this.#onEvent,
        onTopology: () => verifiers.onTermChange(router.context.topologyTracker.topology.term),
        stats: this.#stats,
        statements: this.statements,
        worker: this.#worker,
        notifyRouters: notification => this.#peers.notify(notification),
        signalClient: async (processId, signal) =>
          (await this.#clients.signal(processId, signal)) ?? this.#peers.ask({ kind: 'signal', processId, signal }),
        tables: {
          show: (table, role) => adminConsole.show(table, role),
          explain: request =>
            explainForRole(router.context, this.#options, verifiers, request).catch((error: Error) =>
              noServerAvailableError(error.message),
            ),
        },
      });
    let { generation } = this.#topologySource.current();
    // This listener precedes the router's, which would send the waiting requests to the other data.
    this.#unsubscribe = this.#topologySource.subscribe(topology => {
      if (topology.generation === generation) return;
      generation = topology.generation;
      this.#onEvent({ kind: 'warning', message: SERVERS_REPLACED });
      void this.#clients.endAll(serversReplacedError());
      router.stop();
      router = this.#components!.router = createRouter();
      verifiers.forgetRoles();
      void router.start();
    });
    let router = createRouter();
    const verifiers: ScramVerifierStore = new ScramVerifierStore(
      this.#options,
      () => router.context.lookupServers,
      message => this.#onEvent({ kind: 'warning', message }),
      fact => this.#worker.broadcast({ kind: 'role-seen', fact }),
    );
    const acceptor = new ClientAcceptor({
      options: this.#options,
      tls,
      verifiers,
      accessRules: () => this.#topologySource.accessRules?.() ?? null,
      clients: this.#clients,
      onRefusedLogin: (address, user) => {
        this.#stats.totals.refusedLogins += 1;
        this.#worker.broadcast({ kind: 'login-failed', address, user });
      },
    });
    const server = createServer(
      { noDelay: true, pauseOnConnect: true },
      socket => void this.#serve(closeIfPeerIsLost(socket)),
    );
    const peerHandler = new WorkerPeerHandler(
      this.#clients,
      () => router.context,
      adminConsole,
      acceptor,
      this.#peers,
      this.askClients,
      this.#limit,
      verifiers.seenRoles,
    );
    this.#components = { server, router, verifiers, acceptor, peerHandler };
    this.#worker.setPeerHandler(peerHandler);
    const { listenFd } = this.#worker;
    const listenTarget = listenFd === null ? { host: this.#options.host, port: this.#options.port } : { fd: listenFd };
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject);
      server.listen({ ...listenTarget, backlog: 1024 }, () => resolve());
    });
    const { socketDirectory } = this.#options;
    if (socketDirectory !== null && this.#worker.workerIndex === 0)
      this.#unixServer = await listenOnUnixSocket(
        socketDirectory,
        this.#address(server).port,
        socket => void this.#serve(socket),
      );
    await router.start();
    return this.#address(server);
  }

  /**
   * Applies new options to current and future clients. A reload cannot change the listen address, the number of
   * workers, or the settings that a session received at login. If the certificate is invalid, the promise rejects and
   * nothing changes.
   */
  async reload(newOptions: ProxyOptions): Promise<void> {
    const tls = await createClientTls(newOptions);
    const { host, port, workers } = this.#options;
    Object.assign(this.#options, newOptions, { host, port, workers } satisfies Partial<ProxyOptions>);
    const components = this.#components;
    if (components === null) return;
    components.acceptor.replaceTls(tls);
    this.#peers.forgetAddresses();
    components.router.onOptionsChanged();
  }

  /**
   * Stops accepting clients and disconnects each one between transactions. Resolves when none is left, or after
   * `timeoutMs`.
   */
  async drain(timeoutMs: number): Promise<void> {
    this.#components?.server.close();
    this.#unixServer?.close();
    // Each worker answers only for its own clients, and on one connection, so that no cancel takes effect twice.
    for (const socket of this.#peerSockets) socket.destroy();
    const stopServingPeers = this.#peers.serveWhileStopping({
      cancel: key => this.#clients.cancelLocal(key),
      signal: async (processId, signal) => this.#clients.signalLocal(processId, signal),
      ask: this.askClients,
      notify: async notification => (await this.#components?.peerHandler.applyNotification(notification)) ?? 0,
    });
    // The sockets include those of clients that are still logging in.
    await drainClients(this.#clients, timeoutMs, () => this.#sockets.size === 0).finally(stopServingPeers);
  }

  /** Terminates all sessions and waits for their sockets to close. */
  async stop(): Promise<void> {
    const components = this.#components;
    if (components === null) return;
    this.#components = null;
    this.#unsubscribe();
    this.#unixServer?.close();
    const closed = new Promise<void>(resolve => components.server.close(() => resolve()));
    await this.#clients.endAll(shutdownError());
    for (const socket of this.#sockets) socket.destroySoon();
    for (const socket of this.#peerSockets) socket.destroy();
    this.#peers.stop();
    this.#failedLogins.endWindow();
    components.verifiers.end();
    components.router.stop();
    await closed;
  }

  /**
   * Number of clients with a transaction or statement in progress on the primary. A switchover waits for these clients.
   */
  get busyOnPrimaryCount(): number {
    let busy = 0;
    for (const session of this.#clients.sessions()) if (session.isBusyOnPrimary) busy += 1;
    return busy;
  }

  /** True if the primary is draining, and neither this router nor another has work there. */
  get hasDrainedPrimary(): boolean {
    return this.#components?.router.context.primaryDrain.isDrained === true && this.busyOnPrimaryCount === 0;
  }

  /** See `PoolManager.countWaitingAtLimits`. */
  countWaitingAtLimits(): readonly (readonly [member: string, clients: number])[] {
    return this.#components?.router.context.pools.countWaitingAtLimits() ?? [];
  }

  /** Counts the clients whose statement runs on the primary at this moment. */
  countWorkOnPrimary(): RouterLoad['onPrimary'] {
    const counts = { reads: 0, writes: 0 };
    for (const { workOnPrimary } of this.#clients.sessions()) if (workOnPrimary !== null) counts[workOnPrimary] += 1;
    return counts;
  }

  /**
   * Returns this worker's statistics. In the field names, a "lane" is a backend connection on which the reads of many
   * clients are multiplexed, and a request is "held" while it waits for a primary to become available.
   */
  stats(): ProxyStats {
    const components = this.#components;
    const context = components?.router.context;
    return {
      clients: this.#clients.size,
      full: this.#limit.report(performance.now()),
      held: context?.topologyTracker.heldCount ?? 0,
      writes: this.#stats.writes,
      reads: Object.fromEntries(this.#stats.reads),
      ...this.#stats.totals,
      lanes: context?.lanes.count ?? 0,
      retries: Object.fromEntries(this.#stats.retries),
      sessions: this.#clients.countByActivity(),
      pools: mergePoolUsage(context?.pools.getUsage() ?? []),
      tenants: context?.pools.getTopTenants() ?? [],
      prepared: context?.databases.parseCounts ?? { sent: 0, reused: 0 },
      // Callers compare these with later values.
      answers: structuredClone(Object.fromEntries(this.#stats.responseTimes)),
      waits: Object.fromEntries(context?.freshness.waitHistograms ?? []),
      holds: this.#stats.holds,
      holdFailures: this.#stats.holdFailures,
      unreadableCatalogs: context?.databases.unreadableCount || undefined,
      unusableReplicas: components?.router.checkReplicas(),
      stallingReplicas: context?.freshness.stallingReplicas,
      exhaustedServers: context?.pools.listExhaustedServers(),
      unreachableServers: context?.positions.unreachableServers,
      outageReads: context?.positions.outageReads,
      readRoutes: this.#stats.readRoutes.report(performance.now()),
      listening: components?.server.listening ? this.#address(components.server) : null,
    };
  }

  /** Resolves to null if the worker that the request is for does not answer. */
  readonly askClients = async (request: ClientsRequest): Promise<ClientsResponse | null> => {
    const { workerIndex, workerCount } = this.#worker;
    if (request.workerIndex !== workerIndex) {
      const [answer] = await this.#worker.request({ kind: 'clients', request }, request.workerIndex);
      return answer?.kind === 'clients' ? answer.response : null;
    }
    // A caller in this thread would otherwise read all pages before any client is served.
    await nextTurn();
    const identity = { proxy: getProxyName(this.#options), instance: this.#instance, workerCount };
    switch (request.kind) {
      case 'list-backends': {
        const connections = this.#components?.router.context.connections.listBackends() ?? [];
        return { ...identity, holders: this.#clients.listHolders(connections) };
      }
      case 'replace-backends': {
        const connections = this.#components?.router.context.pools.replaceConnections(request.database) ?? [];
        return { ...identity, holders: this.#clients.listHolders(connections, []) };
      }
      case 'list-clients':
        return { ...identity, ...this.#clients.listPage(request.after) };
      case 'stop-clients':
        return { ...identity, ...this.#clients.stop(request) };
    }
  };

  #createAdminRowProviders(context: () => SessionContext): AdminRowProviders {
    const stats = this.#stats;
    return {
      *servers() {
        const { primary, replicas } = context().topologyTracker.topology;
        const toRow = (role: 'primary' | 'replica', { id, host, port, timeline }: RoutableServer): ServerTableRow => ({
          member: id,
          role,
          address: `${host}:${port}`,
          timeline,
          reads: stats.reads.get(id) ?? 0,
        });
        if (primary.kind !== 'absent') yield toRow('primary', primary.server);
        for (const replica of replicas) yield toRow('replica', replica);
      },
      pools: () => context().pools.getStatsRows(),
      reads: () => [stats.readRoutes.report(performance.now())],
      *stats() {
        yield* stats.counts();
        yield ['floors.asked', context().positions.probes.lastSentId];
        for (const [reason, waits] of context().freshness.waitHistograms)
          yield [`waits.${reason}`, histogramCount(waits)];
      },
    };
  }

  #address(server: Server): { host: string; port: number } {
    const { address, port } = server.address() as AddressInfo;
    return { host: address, port };
  }

  // ---- Serving one client

  async #serve(socket: Socket): Promise<void> {
    const components = this.#components;
    if (components === null) return void socket.destroy();
    this.#pendingSockets.makeRoom();
    this.#pendingSockets.add(socket);
    this.#sockets.add(socket);
    socket.on('close', () => this.#sockets.delete(socket));
    socket.on('error', () => socket.destroy());
    try {
      const result = await components.acceptor.accept(socket);
      switch (result.kind) {
        case 'session':
        case 'replication':
          return await this.#admit(socket, result);
        case 'refused':
          return this.#refuse(result.socket, result.attempt, result.error);
        case 'cancel':
          await this.#cancel(result.key);
          // Like PostgreSQL, close the connection without a response once the cancel has been sent.
          return result.socket.destroySoon();
        case 'peer':
          return this.#admitPeer(socket, result.socket);
        case 'closed':
          return void socket.destroy();
        default:
          result satisfies never;
      }
    } catch (error) {
      this.#onEvent({ kind: 'warning', message: `a client could not be served: ${(error as Error).message}` });
      socket.destroy();
    }
  }

  async #cancel(key: BackendCancelKey): Promise<void> {
    if ((await this.#clients.cancel(key)) !== null) return;
    const secret = Buffer.from(key.secret).toString('base64');
    await this.#peers.ask({ kind: 'cancel', processId: key.processId, secret });
  }

  #admitPeer(plainSocket: Socket, socket: Socket): void {
    if (socket.destroyed || !this.#components?.server.listening) return void plainSocket.destroy();
    // Beyond this number, a connection stays pending, and so ends like an unfinished login.
    if (this.#peerSockets.size < this.#options.maxClients) {
      this.#pendingSockets.remove(plainSocket);
      this.#sockets.delete(plainSocket);
      this.#peerSockets.add(socket.once('close', () => this.#peerSockets.delete(socket)));
    }
    this.#peers.serve(socket, {
      cancel: key => this.#clients.cancel(key),
      signal: (processId, signal) => this.#clients.signal(processId, signal),
      ask: this.askClients,
      notify: async notification => {
        const own = this.#components?.peerHandler.applyNotification(notification);
        return (await this.#peers.notifyWorkers(notification)) + ((await own) ?? 0);
      },
    });
  }

  /** Like PostgreSQL, closes the connection without waiting for the peer. */
  #refuse(socket: Socket, attempt: LoginAttempt, error: Error): void {
    const failure = toStartupFailure(error);
    const { code, message } = failure.fields;
    const detail = error instanceof LoginFailure ? error.logDetail : '';
    if (detail !== null)
      this.#failedLogins.record(attempt, { code, message: detail ? `${message}: ${detail}` : message });
    if (socket.writable) socket.write(failure.toErrorResponse());
    socket.destroySoon();
  }

  /** An open socket is always either a client's or pending, so one of the two limits applies to it. */
  async #admit(
    plainSocket: Socket,
    client: AuthenticatedClient & { readonly kind: 'session' | 'replication' },
  ): Promise<void> {
    const { socket, address, identity, database, protocolMinorVersion } = client;
    // A closed socket emits no further event that would release what is taken below.
    if (socket.destroyed || plainSocket.destroyed) return;
    socket.once('error', ({ code }: NodeJS.ErrnoException) => {
      if (code === 'ETIMEDOUT') this.#log(`the client at ${address.host}:${address.port} has stopped answering`);
    });
    const key = this.#clients.createCancelKey(protocolMinorVersion);
    const onEnd = (): void => {
      this.#clients.remove(key);
      this.#pendingSockets.add(plainSocket);
    };
    this.#pendingSockets.remove(plainSocket);
    try {
      if (!this.#limit.admit(client, performance.now())) {
        this.#stats.totals.refusedClients += 1;
        throw tooManyClientsError();
      }
      if (client.kind === 'session') await this.#startSession(client, key, onEnd);
      else await this.#startReplication(client, key, onEnd);
      void this.#connectionLog.record(client);
    } catch (error) {
      onEnd();
      this.#refuse(socket, { host: address.host, user: identity.user, database }, error as Error);
    }
  }

  async #startSession(authenticated: AuthenticatedClient, key: BackendCancelKey, onEnd: () => void): Promise<void> {
    const { socket, identity, database, login, parameters, requestedSettings, unreadBytes } = authenticated;
    const components = this.#components;
    if (components === null) throw shutdownError();
    const { settings, startupOnly: startupOnlyParameters } = markSettingsNeededAtLogin(
      parseStartupSettings(parameters),
      login,
    );
    const session = components.router.createSession(
      {
        socket,
        user: components.router.poolUsers.resolve(identity, database, startupOnlyParameters, login),
        settings,
        // A login trigger may set session state, which then exists only on the backend where the trigger ran.
        // A replica would not have that state, so all of this session's statements are routed to the primary.
        routerSettings: login.hasLoginTrigger
          ? { ...requestedSettings.routerSettings, route: 'primary' }
          : requestedSettings.routerSettings,
        token: requestedSettings.token,
      },
      onEnd,
    );
    this.#clients.add(
      toConnectedClient(authenticated, key, {
        session,
        cancel: () => session.cancel(),
        end: failure => session.terminate(failure),
      }),
    );
    await session.begin(backend.encodeBackendKeyData(key), unreadBytes);
  }

  /** Connects a replication client directly to the primary. */
  async #startReplication(authenticated: AuthenticatedClient, key: BackendCancelKey, onEnd: () => void): Promise<void> {
    const { socket, identity, parameters, unreadBytes } = authenticated;
    const components = this.#components;
    if (components === null) throw shutdownError();
    const { topologyTracker, connections } = components.router.context;
    const { primary, term } = topologyTracker.topology;
    if (primary.kind !== 'open') throw noServerAvailableError(topologyTracker.noPrimaryReason);
    let walSender: WalSender | undefined;
    this.#clients.add(
      toConnectedClient(authenticated, key, {
        session: null,
        getWalSender: () => walSender && { member: primary.server.id, cancelKey: walSender.cancelKey },
        cancel: async () => walSender?.cancel(),
        end: async () => void socket.destroy(),
      }),
    );
    socket.once('close', onEnd);
    const { server } = primary;
    connections.add({ member: server.id, address: server, term, socket, destroy: () => socket.destroy() }, 'primary');
    walSender = await pipeReplicationClientToPrimary({
      client: socket,
      cancelKey: key,
      buffered: unreadBytes,
      isPrimaryStopping: () => this.#topologySource.current().primary.kind !== 'open',
      server,
      parameters,
      credential: identity.credential,
      tls: this.#options.serverTls,
      timeoutMs: this.#options.connectTimeoutMs,
    });
  }
}

const createClientTls = ({ tls, serverTls }: ProxyOptions): Promise<ClientTls> | null =>
  tls && ClientTls.create(tls, serverTls && 'ca' in serverTls ? serverTls.ca : '');

function toConnectedClient(
  { socket, address, identity, database, parameters }: AuthenticatedClient,
  cancelKey: ConnectedClient['cancelKey'],
  { session, getWalSender, cancel, end }: Pick<ConnectedClient, 'session' | 'getWalSender' | 'cancel' | 'end'>,
): ConnectedClient {
  return {
    cancelKey,
    user: identity.user,
    database,
    applicationName: parameters.get('application_name') ?? '',
    socket,
    clientAddress: `${address.host}:${address.port}`,
    connectedAtMs: performance.now(),
    session,
    getWalSender,
    cancel,
    end,
  };
}
