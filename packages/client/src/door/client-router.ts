// The in-process router together with its topology source. `router-registry.ts` keeps one instance per configuration, and each `RoutedClient` opens a session on it.

import type { Socket } from 'node:net';
import type { Address } from '@understudy/core/routing';
import { continuityWish } from '@understudy/core/sql';
import { SharedCommits } from '@understudy/router/freshness/shared-commits';
import { DEFAULT_ROUTER_OPTIONS, type RouterOptions } from '@understudy/router/options';
import { Router } from '@understudy/router/router';
import { UNKNOWN_LOGIN } from '@understudy/router/servers/login-facts';
import { type PoolUser, PoolUsers } from '@understudy/router/servers/pool-users';
import { StatementRefused } from '@understudy/router/servers/refusals';
import { sqlParser } from '@understudy/router/statements/sql-parser';
import { StatementWatch } from '@understudy/router/telling/statement-watch';
import { StatsCounter } from '@understudy/router/telling/stats';
import { askedTopology } from '@understudy/router/topology/asked-topology';
import type { TopologySource } from '@understudy/router/topology/ports';
import pg from 'pg';
import { firstAddress, type RouterConfig } from '../config.ts';
import { ClusterFeed } from '../topology/feed.ts';
import { type LoginWish, loginByPg } from './login.ts';

/** The proxy's connection limits do not apply in process: the application's own pools bound the number of connections. */
const UNBOUNDED = 1_000_000;
const CONNECT_TIMEOUT_MS = 5_000;
/** Maximum time that the first statement waits for the catalog to load. */
const FIRST_LOOK_MS = 500;

type Source = TopologySource & { start(): Promise<void>; stop(): void };

/** The router shared by all clients in this process that use the same cluster, database and role. It starts when the first client needs it. */
export class ClientRouter {
  readonly config: RouterConfig;
  readonly stats: StatsCounter = new StatsCounter();
  /** Statement counts by routing reason. */
  readonly reasons: Map<string, number> = new Map();
  readonly user: PoolUser;
  readonly #options: RouterOptions;
  readonly #sockets: Set<Socket> = new Set();
  readonly #wish: LoginWish = { continuity: undefined };
  #starting: Promise<Router> | null = null;
  #source: Source | null = null;
  #router: Router | null = null;
  #stopped = false;

  constructor(config: RouterConfig) {
    this.config = config;
    const { user = '', database = '' } = new pg.Client(config.base);
    this.user = new PoolUsers(() => null).of({ user, keys: NO_KEYS }, database, new Map(), UNKNOWN_LOGIN);
    this.#options = {
      ...DEFAULT_ROUTER_OPTIONS,
      router: { user, password: '', database },
      connect: loginByPg(config.base, this.#sockets, this.#wish),
      connectTimeoutMs: config.base.connectionTimeoutMillis || CONNECT_TIMEOUT_MS,
      consistency: config.consistency,
      strongSees: config.strongSees,
      maxLagMs: config.maxLagMs,
      freshWaitMs: config.freshWaitMs,
      onStale: config.onStale,
      readsOnPrimary: config.readsOnPrimary,
      functions: { allow: config.allow, deny: config.deny },
      holdTimeoutMs: config.holdTimeoutMs,
      maxHeld: config.maxHeld,
      poolSize: UNBOUNDED,
      maxServerConnections: UNBOUNDED,
      serverIdleMs: config.idleTimeoutMs || Number.POSITIVE_INFINITY,
      lanes: config.lanes ? 'on' : 'off',
    };
  }

  /** The `understudy.continuity` setting of the role or database, or the default until a server has reported it. */
  get continuity(): RouterOptions['continuity'] {
    return continuityWish(this.#wish.continuity ?? '') ?? 'on';
  }

  /** The router, or null if it has not started yet. */
  get current(): Router | null {
    return this.#router;
  }

  /** Resolves when statements can be routed. Does not reject if no server is available: statements that need a server wait for one individually. */
  start(): Promise<Router> {
    this.#starting ??= this.#start();
    return this.#starting;
  }

  async #start(): Promise<Router> {
    const source = this.#sourceOf();
    this.#source = source;
    const [parser] = await Promise.all([sqlParser(), source.start()]);
    const router = new Router({
      options: this.#options,
      source,
      parser,
      onEvent: () => undefined,
      onTopology: () => undefined,
      stats: this.stats,
      statements: new StatementWatch(),
      commits: new SharedCommits(),
      peers: { tell: () => undefined },
      tables: { show: table => Promise.reject(isOfProxy(table)) },
    });
    const { evidence } = router.context.databases.of(this.user.database, this.user.identity);
    await Promise.all([router.start(), evidence.learned(FIRST_LOOK_MS)]);
    this.#router = router;
    if (this.#stopped) router.stop();
    return router;
  }

  #sourceOf(): Source {
    const { source } = this.config;
    switch (source.kind) {
      case 'understudy':
        return new ClusterFeed(source.apis, source.transport);
      case 'addresses':
      case 'patroni':
        return askedTopology(this.#options, source);
      default:
        return source satisfies never;
    }
  }

  /** If no server has ever been reached, attempts a connection and rejects with its error, so that a misconfigured client fails fast instead of waiting for a failover. */
  async checkReachable(): Promise<void> {
    if (this.#router?.context.watch.topology.term !== 0) return;
    const address: Address = firstAddress(this.config.source);
    if (this.config.source.kind !== 'addresses')
      throw new Error(`no server of the cluster is known yet at ${address.host}:${address.port}`);
    const { connect, connectTimeoutMs } = this.#options;
    const opened = await connect?.({ address, parameters: new Map(), timeoutMs: connectTimeoutMs });
    opened?.socket.destroy();
  }

  /** True if the statement `text`, which has just completed, may have committed a change. */
  mayCommit(text: string): boolean {
    const { database, identity } = this.user;
    return this.#router?.context.databases.of(database, identity).classifier.classifyText(text).unit.demand !== 'replica';
  }

  /** Stops the router. Resolves when all its connections are closed. */
  async stop(): Promise<void> {
    if (this.#stopped) return;
    this.#stopped = true;
    this.#source?.stop();
    this.#router?.stop();
    const closed = [...this.#sockets].map(socket => {
      // Keep the process alive until the socket has closed, so that the caller's promise resolves.
      socket.ref();
      return new Promise<void>(resolve => socket.once('close', () => resolve()));
    });
    await Promise.all(closed);
  }
}

/** No SCRAM keys are needed, because pg performs the login. */
const NO_KEYS = { clientKey: Buffer.alloc(0), serverKey: null };

const isOfProxy = (table: string): StatementRefused =>
  new StatementRefused({ severity: 'ERROR', code: '0A000', message: `understudy.${table} is a table of the proxy; see pool.routes` });
