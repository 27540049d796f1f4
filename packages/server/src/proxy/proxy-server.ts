// The TCP server of one proxy worker. It accepts PostgreSQL clients, has them authenticated, and gives each a router
// session.

import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { histogramCount, mergePoolUsage, type RoutableServer } from '@understudy/core/routing';
import type { RouterEvent, SessionContext, TopologySource } from '@understudy/router';
import {
  adjustForLogin,
  encodeStartupError,
  loadSqlParser,
  noServerError,
  parseStartupSettings,
  Router,
  RouterCounters,
  SharedCommitCounter,
  StatementSampler,
  shutdownError,
} from '@understudy/router';
import { backend } from '@understudy/wire';
import { sleep } from '../waiting.ts';
import { AdminConsole } from './admin/console.ts';
import type { AdminTableSources, ServerTableRow } from './admin/tables.ts';
import { type AuthenticatedClient, ClientAcceptor } from './auth/client-acceptor.ts';
import { ClientTls } from './auth/client-tls.ts';
import { pipeToPrimary } from './auth/replication-passthrough.ts';
import { VerifierStore } from './auth/verifier-store.ts';
import { ClientRegistry, type ConnectedClient } from './client-registry.ts';
import type { ProxyOptions } from './options.ts';
import type { ProxyStats } from './proxy-stats.ts';
import { WorkerPeerHandler } from './workers/peer-handler.ts';
import { singleWorkerContext, type WorkerContext } from './workers/worker-context.ts';

const DRAIN_POLL_MS = 20;

/** Accepts clients on one port and serves them from the primary and the replicas. */
export class ProxyServer {
  /** All components read this object on demand. {@link reload} updates it in place. */
  readonly #options: ProxyOptions;
  readonly #source: TopologySource;
  readonly #onEvent: (event: RouterEvent) => void;
  readonly #stats: RouterCounters = new RouterCounters();
  /** Samples routed statements while a viewer is watching. */
  readonly statements: StatementSampler = new StatementSampler();
  readonly #worker: WorkerContext;
  readonly #clients: ClientRegistry;
  readonly #sockets = new Set<Socket>();
  #running: {
    readonly server: Server;
    readonly router: Router;
    readonly verifiers: VerifierStore;
    readonly acceptor: ClientAcceptor;
  } | null = null;

  constructor(
    options: ProxyOptions,
    source: TopologySource,
    onEvent: (event: RouterEvent) => void = () => undefined,
    workerContext: WorkerContext = singleWorkerContext(),
  ) {
    this.#options = { ...options };
    this.#source = source;
    this.#onEvent = onEvent;
    this.#worker = workerContext;
    this.#clients = new ClientRegistry(workerContext);
  }

  /**
   * Starts listening and resolves with the bound address. Rejects if the port is in use or the certificate is invalid.
   */
  async start(): Promise<{ readonly host: string; readonly port: number }> {
    const adminConsole = new AdminConsole(
      this.#tableSources(() => router.context),
      this.#worker,
    );
    const router = new Router({
      options: this.#options,
      source: this.#source,
      parser: await loadSqlParser(),
      onEvent: this.#onEvent,
      onTopology: () => verifiers.onTerm(router.context.watch.topology.term),
      stats: this.#stats,
      statements: this.statements,
      commits: new SharedCommitCounter(this.#worker.commits),
      peers: this.#worker,
      tables: adminConsole,
    });
    const verifiers = new VerifierStore(this.#options, () => router.addresses);
    const acceptor = new ClientAcceptor({
      options: this.#options,
      tls: this.#options.tls === null ? null : await ClientTls.create(this.#options.tls),
      verifiers,
      clients: this.#clients,
      onRefusedLogin: (address, user) => {
        this.#stats.refusedLogins += 1;
        this.#worker.broadcast({ kind: 'login-failed', address, user });
      },
    });
    const server = createServer(
      { noDelay: true, keepAlive: true, pauseOnConnect: true },
      socket => void this.#serve(socket),
    );
    this.#running = { server, router, verifiers, acceptor };
    this.#worker.setPeerHandler(new WorkerPeerHandler(this.#clients, router.context, adminConsole, acceptor));
    const { listenFd } = this.#worker;
    const listenTarget = listenFd === null ? { host: this.#options.host, port: this.#options.port } : { fd: listenFd };
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject);
      server.listen({ ...listenTarget, backlog: 1024 }, () => resolve());
    });
    await router.start();
    return this.#address(server);
  }

  /**
   * Applies new options to current and future clients. The listen address, the number of workers and the settings that
   * a session received at login do not change. If the certificate is invalid, rejects and changes nothing.
   */
  async reload(next: ProxyOptions): Promise<void> {
    const tls = next.tls === null ? null : await ClientTls.create(next.tls);
    const { host, port, workers } = this.#options;
    Object.assign(this.#options, next, { host, port, workers } satisfies Partial<ProxyOptions>);
    const running = this.#running;
    if (running === null) return;
    running.acceptor.useTls(tls);
    running.router.onOptions();
  }

  /**
   * Stops accepting clients and disconnects each one as soon as it is idle. Resolves when none is left, or after
   * `timeoutMs`.
   */
  async drain(timeoutMs: number): Promise<void> {
    this.#running?.server.close();
    const endMs = performance.now() + timeoutMs;
    while (this.#clients.size > 0 && performance.now() < endMs) {
      this.#clients.endIdle(shutdownError());
      await sleep(DRAIN_POLL_MS);
    }
  }

  /** Terminates all sessions and waits for their sockets to close. */
  async stop(): Promise<void> {
    const running = this.#running;
    if (running === null) return;
    this.#running = null;
    const closed = new Promise<void>(resolve => running.server.close(() => resolve()));
    this.#clients.endAll(shutdownError());
    for (const socket of this.#sockets) socket.destroySoon();
    running.verifiers.end();
    running.router.stop();
    await closed;
  }

  /** Number of clients with a transaction or statement in progress on the primary. A switchover waits for them. */
  get busyOnPrimary(): number {
    let busy = 0;
    for (const session of this.#clients.sessions()) if (session.busyOnPrimary) busy += 1;
    return busy;
  }

  /** Returns this worker's statistics. A lane is a backend connection on which reads of many clients are multiplexed. A hold is a wait of a request for a primary to become available. */
  stats(): ProxyStats {
    const running = this.#running;
    const context = running?.router.context;
    return {
      clients: this.#clients.size,
      held: context?.watch.held ?? 0,
      writes: this.#stats.writes,
      reads: Object.fromEntries(this.#stats.reads),
      laneReads: this.#stats.laneReads,
      lanes: context?.lanes.count ?? 0,
      retries: Object.fromEntries(this.#stats.retries),
      refusedLogins: this.#stats.refusedLogins,
      cancels: this.#stats.cancels,
      sessions: this.#clients.countByActivity(),
      pools: mergePoolUsage(context?.pools.usage() ?? []),
      prepared: context?.databases.prepared ?? { sent: 0, reused: 0 },
      answers: Object.fromEntries(this.#stats.responseTimes),
      waits: Object.fromEntries(context?.freshness.waits ?? []),
      holds: this.#stats.holds,
      holdFailures: this.#stats.holdFailures,
      listening: running?.server.listening ? this.#address(running.server) : null,
    };
  }

  #tableSources(context: () => SessionContext): AdminTableSources {
    const stats = this.#stats;
    return {
      clients: () => this.#clients.tableRows(),
      *servers() {
        const { primary, replicas } = context().watch.topology;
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
      pools: () => context().pools.report(),
      *stats() {
        yield* stats.counts();
        for (const [method, count] of Object.entries(context().freshness.floors)) yield [`floors.${method}`, count];
        for (const [reason, waits] of context().freshness.waits) yield [`waits.${reason}`, histogramCount(waits)];
      },
    };
  }

  #address(server: Server): { host: string; port: number } {
    const { address, port } = server.address() as AddressInfo;
    return { host: address, port };
  }

  // ---- Serving one client

  async #serve(socket: Socket): Promise<void> {
    const running = this.#running;
    // Unauthenticated sockets are limited too, because they hold memory until the login timeout.
    if (running === null || this.#sockets.size >= this.#options.maxClients * 2) {
      socket.destroy();
      return;
    }
    this.#sockets.add(socket);
    socket.on('close', () => this.#sockets.delete(socket));
    socket.on('error', () => socket.destroy());
    try {
      const result = await running.acceptor.accept(socket);
      switch (result.kind) {
        case 'session':
          return await this.#startSession(result).catch(
            (error: unknown) => void result.socket.end(encodeStartupError(error as Error)),
          );
        case 'replication':
          return await this.#startReplication(result).catch(
            (error: unknown) => void result.socket.end(encodeStartupError(error as Error)),
          );
        case 'cancel':
          await this.#clients.cancel(result.key);
          // Like PostgreSQL, close the connection without a response once the cancel has been sent.
          result.socket.end();
          return;
        case 'closed':
          return;
        default:
          result satisfies never;
      }
    } catch (error) {
      this.#onEvent({ kind: 'warning', message: `a client could not be served: ${(error as Error).message}` });
      socket.destroy();
    }
  }

  async #startSession(authenticated: AuthenticatedClient): Promise<void> {
    const { socket, identity, login, minor, parameters, requested, rest } = authenticated;
    const running = this.#running;
    if (running === null) throw shutdownError();
    const key = this.#clients.newKey(minor);
    const { settings, fixed: fixedParameters } = adjustForLogin(parseStartupSettings(parameters), login);
    const session = running.router.createSession({
      socket,
      user: running.router.users.resolve(identity, parameters.get('database') ?? identity.user, fixedParameters, login),
      settings,
      // A login trigger may set session state, which then exists only on the backend connection where the trigger ran. All of this session's statements are therefore routed to the primary.
      routerSettings: login.hasLoginTrigger
        ? { ...requested.routerSettings, route: 'primary' }
        : requested.routerSettings,
      token: requested.token,
      onEnd: () => this.#clients.remove(key),
    });
    this.#clients.add({ ...toClientInfo(authenticated, key), session, end: failure => session.fail(failure) });
    try {
      await session.begin(backend.backendKeyData(key), rest);
    } catch (error) {
      this.#clients.remove(key);
      throw error;
    }
  }

  /** Connects a replication client directly to the primary. */
  async #startReplication(authenticated: AuthenticatedClient): Promise<void> {
    const { socket, identity, parameters, rest } = authenticated;
    const running = this.#running;
    if (running === null) throw shutdownError();
    const { watch } = running.router.context;
    const { primary } = watch.topology;
    if (primary.kind !== 'open') throw noServerError(watch.reason);
    const server = await pipeToPrimary({
      client: socket,
      buffered: rest,
      server: primary.server,
      parameters,
      credential: { kind: 'keys', keys: identity.keys },
      tls: this.#options.serverTls,
      timeoutMs: this.#options.connectTimeoutMs,
    });
    const key = this.#clients.newKey(0);
    this.#clients.add({ ...toClientInfo(authenticated, key), session: null, end: () => socket.destroy() });
    server.once('close', () => this.#clients.remove(key));
  }
}

function toClientInfo(
  { socket, identity, parameters }: AuthenticatedClient,
  key: ConnectedClient['key'],
): Omit<ConnectedClient, 'session' | 'end'> {
  return {
    key,
    user: identity.user,
    database: parameters.get('database') ?? identity.user,
    applicationName: parameters.get('application_name') ?? '',
    socket,
    connectedAtMs: performance.now(),
  };
}
