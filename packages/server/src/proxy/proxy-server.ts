// The TCP server of one proxy worker. It accepts PostgreSQL clients, has them authenticated, and gives each a router session.

import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { addPools, observed, type RoutableServer } from '@understudy/core/routing';
import { backend } from '@understudy/wire';
import type { ServerFacts, TableSources } from './telling/admin-tables.ts';
import { type Admitted, Door } from './door/admission.ts';
import { ClientTls } from './door/client-tls.ts';
import { type Client, Clients } from './clients.ts';
import { noServer, shuttingDown } from '@understudy/router/errors';
import type { ProxyOptions } from './options.ts';
import { joinToPrimary } from './door/passthrough.ts';
import type { RouterEvent, TopologySource } from '@understudy/router/topology/ports';
import type { ProxyStats } from './proxy-stats.ts';
import { Secrets } from './door/secrets.ts';
import { refusalOf } from '@understudy/router/session/session-start';
import { SharedCommits } from '@understudy/router/freshness/shared-commits';
import type { SessionContext } from '@understudy/router/session/session-context';
import { sqlParser } from '@understudy/router/statements/sql-parser';
import { forLogin, startupSettings } from '@understudy/router/session/startup-settings';
import { Router } from '@understudy/router/router';
import { StatementWatch } from '@understudy/router/telling/statement-watch';
import { StatsCounter } from '@understudy/router/telling/stats';
import { pause } from '../waiting.ts';
import { Tables } from './telling/tables.ts';
import { Desk } from './workers/desk.ts';
import { onlyPlace, type Place } from './workers/place.ts';

const DRAIN_POLL_MS = 20;

/** Accepts clients on one port and serves them from the primary and the replicas. */
export class ProxyServer {
  /** All components read this object on demand. {@link reload} updates it in place. */
  readonly #options: ProxyOptions;
  readonly #source: TopologySource;
  readonly #onEvent: (event: RouterEvent) => void;
  readonly #stats: StatsCounter = new StatsCounter();
  /** Samples routed statements while a viewer is watching. */
  readonly statements: StatementWatch = new StatementWatch();
  readonly #place: Place;
  readonly #clients: Clients;
  readonly #sockets = new Set<Socket>();
  #running: { readonly server: Server; readonly router: Router; readonly secrets: Secrets; readonly door: Door } | null = null;

  constructor(
    options: ProxyOptions,
    source: TopologySource,
    onEvent: (event: RouterEvent) => void = () => undefined,
    place: Place = onlyPlace(),
  ) {
    this.#options = { ...options };
    this.#source = source;
    this.#onEvent = onEvent;
    this.#place = place;
    this.#clients = new Clients(place);
  }

  /** Starts listening and resolves with the bound address. Rejects if the port is in use or the certificate is invalid. */
  async start(): Promise<{ readonly host: string; readonly port: number }> {
    const tables = new Tables(
      this.#sources(() => router.context),
      this.#place,
    );
    const router = new Router({
      options: this.#options,
      source: this.#source,
      parser: await sqlParser(),
      onEvent: this.#onEvent,
      onTopology: () => secrets.onTerm(router.context.watch.topology.term),
      stats: this.#stats,
      statements: this.statements,
      commits: new SharedCommits(this.#place.commits),
      peers: this.#place,
      tables,
    });
    const secrets = new Secrets(this.#options, () => router.addresses);
    const door = new Door({
      options: this.#options,
      tls: this.#options.tls === null ? null : await ClientTls.create(this.#options.tls),
      secrets,
      clients: this.#clients,
      onRefusedLogin: (address, user) => {
        this.#stats.refusedLogins += 1;
        this.#place.tell({ kind: 'login-failed', address, user });
      },
    });
    const server = createServer({ noDelay: true, keepAlive: true, pauseOnConnect: true }, socket => void this.#serve(socket));
    this.#running = { server, router, secrets, door };
    this.#place.join(new Desk(this.#clients, router.context, tables, door));
    const { listenFd } = this.#place;
    const where = listenFd === null ? { host: this.#options.host, port: this.#options.port } : { fd: listenFd };
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject);
      server.listen({ ...where, backlog: 1024 }, () => resolve());
    });
    await router.start();
    return this.#address(server);
  }

  /** Applies new options to current and future clients. The listen address, the number of workers and the settings that a session received at login do not change. If the certificate is invalid, rejects and changes nothing. */
  async reload(next: ProxyOptions): Promise<void> {
    const tls = next.tls === null ? null : await ClientTls.create(next.tls);
    const { host, port, workers } = this.#options;
    Object.assign(this.#options, next, { host, port, workers } satisfies Partial<ProxyOptions>);
    const running = this.#running;
    if (running === null) return;
    running.door.useTls(tls);
    running.router.onOptions();
  }

  /** Stops accepting clients and disconnects each one as soon as it is idle. Resolves when none is left, or after `timeoutMs`. */
  async drain(limitMs: number): Promise<void> {
    this.#running?.server.close();
    const endMs = performance.now() + limitMs;
    while (this.#clients.size > 0 && performance.now() < endMs) {
      this.#clients.endResting(shuttingDown());
      await pause(DRAIN_POLL_MS);
    }
  }

  /** Terminates all sessions and waits for their sockets to close. */
  async stop(): Promise<void> {
    const running = this.#running;
    if (running === null) return;
    this.#running = null;
    const closed = new Promise<void>(resolve => running.server.close(() => resolve()));
    this.#clients.endAll(shuttingDown());
    for (const socket of this.#sockets) socket.destroySoon();
    running.secrets.end();
    running.router.stop();
    await closed;
  }

  /** Number of clients with a transaction or statement in progress on the primary. A switchover waits for them. */
  get busyOnPrimary(): number {
    let busy = 0;
    for (const session of this.#clients.sessions()) if (session.busyOnPrimary) busy += 1;
    return busy;
  }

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
      sessions: this.#clients.activities(),
      pools: addPools(context?.pools.uses() ?? []),
      prepared: context?.databases.prepared ?? { sent: 0, reused: 0 },
      answers: Object.fromEntries(this.#stats.answers),
      waits: Object.fromEntries(context?.freshness.waits ?? []),
      holds: this.#stats.holds,
      holdFailures: this.#stats.holdFailures,
      listening: running?.server.listening ? this.#address(running.server) : null,
    };
  }

  #sources(context: () => SessionContext): TableSources {
    const stats = this.#stats;
    return {
      clients: () => this.#clients.facts(),
      *servers() {
        const { primary, replicas } = context().watch.topology;
        const facts = (role: 'primary' | 'replica', { id, host, port, timeline }: RoutableServer): ServerFacts => ({
          member: id,
          role,
          address: `${host}:${port}`,
          timeline,
          reads: stats.reads.get(id) ?? 0,
        });
        if (primary.kind !== 'absent') yield facts('primary', primary.server);
        for (const replica of replicas) yield facts('replica', replica);
      },
      pools: () => context().pools.report(),
      *stats() {
        yield* stats.counts();
        for (const [how, count] of Object.entries(context().freshness.floors)) yield [`floors.${how}`, count];
        for (const [reason, waits] of context().freshness.waits) yield [`waits.${reason}`, observed(waits)];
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
      const admission = await running.door.admit(socket);
      switch (admission.kind) {
        case 'session':
          return await this.#begin(admission).catch((error: unknown) => void admission.socket.end(refusalOf(error as Error)));
        case 'replication':
          return await this.#replicate(admission).catch((error: unknown) => void admission.socket.end(refusalOf(error as Error)));
        case 'cancel':
          await this.#clients.cancel(admission.key);
          // Like PostgreSQL, close the connection without a response once the cancel has been sent.
          admission.socket.end();
          return;
        case 'closed':
          return;
        default:
          admission satisfies never;
      }
    } catch (error) {
      this.#onEvent({ kind: 'warning', message: `a client could not be served: ${(error as Error).message}` });
      socket.destroy();
    }
  }

  async #begin(admitted: Admitted): Promise<void> {
    const { socket, identity, login, minor, parameters, asked, rest } = admitted;
    const running = this.#running;
    if (running === null) throw shuttingDown();
    const key = this.#clients.newKey(minor);
    const { settings, fixed } = forLogin(startupSettings(parameters), login);
    const session = running.router.session({
      socket,
      user: running.router.users.of(identity, parameters.get('database') ?? identity.user, fixed, login),
      settings,
      // The effects of a login trigger exist on only one connection, so the session stays on the primary.
      wishes: login.hasLoginTrigger ? { ...asked.wishes, route: 'primary' } : asked.wishes,
      token: asked.token,
      onEnd: () => this.#clients.remove(key),
    });
    this.#clients.add({ ...client(admitted, key), session, end: failure => session.fail(failure) });
    try {
      await session.begin(backend.backendKeyData(key), rest);
    } catch (error) {
      this.#clients.remove(key);
      throw error;
    }
  }

  /** Connects a replication client directly to the primary. */
  async #replicate(admitted: Admitted): Promise<void> {
    const { socket, identity, parameters, rest } = admitted;
    const running = this.#running;
    if (running === null) throw shuttingDown();
    const { watch } = running.router.context;
    const { primary } = watch.topology;
    if (primary.kind !== 'open') throw noServer(watch.reason);
    const server = await joinToPrimary({
      client: socket,
      early: rest,
      server: primary.server,
      parameters,
      credential: { kind: 'keys', keys: identity.keys },
      tls: this.#options.serverTls,
      timeoutMs: this.#options.connectTimeoutMs,
    });
    const key = this.#clients.newKey(0);
    this.#clients.add({ ...client(admitted, key), session: null, end: () => socket.destroy() });
    server.once('close', () => this.#clients.remove(key));
  }
}

function client({ socket, identity, parameters }: Admitted, key: Client['key']): Omit<Client, 'session' | 'end'> {
  return {
    key,
    user: identity.user,
    database: parameters.get('database') ?? identity.user,
    applicationName: parameters.get('application_name') ?? '',
    socket,
    connectedAtMs: performance.now(),
  };
}
