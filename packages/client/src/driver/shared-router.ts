// The in-process router together with its topology source. `router-registry.ts` keeps one instance per configuration,
// and each `RoutedClient` opens a session on it.

import type { Socket } from 'node:net';
import type { Address } from '@understudy/core/routing';
import { parseTransactionRecoveryMode } from '@understudy/core/sql';
import type { TopologySource } from '@understudy/router';
import {
  connectAsRouterRole,
  createPolledTopology,
  DEFAULT_ROUTER_OPTIONS,
  loadSqlParser,
  type PoolUser,
  PoolUserRegistry,
  Router,
  RouterCounters,
  type RouterOptions,
  SharedCommitCounter,
  StatementRefused,
  StatementSampler,
  UNKNOWN_LOGIN_PROFILE,
} from '@understudy/router';
import pg from 'pg';
import { firstConfiguredAddress, type ResolvedClientConfig } from '../config.ts';
import { ApiTopologySource } from '../topology/api-source.ts';
import { CONNECT_TIMEOUT_MS, createPgConnector, type RoleLevelRouterSettings } from './pg-connector.ts';

/**
 * Used in place of the proxy's connection limits. An in-process router needs none, because the application's own pools
 * limit the number of connections.
 */
const NO_CONNECTION_LIMIT = Number.POSITIVE_INFINITY;
/** Maximum time that the first statement waits for the catalog to load. */
const CATALOG_LOAD_TIMEOUT_MS = 500;

const warn = (message: string): void => process.emitWarning(message, 'UnderstudyWarning');

type StartableTopologySource = TopologySource & { start(): Promise<void>; stop(): void };

/**
 * The router shared by all clients in this process that use the same cluster, database and role. It starts when the
 * first client needs it.
 */
export class SharedRouter {
  readonly config: ResolvedClientConfig;
  readonly stats: RouterCounters = new RouterCounters();
  /** Statement counts by routing reason. */
  readonly countsByReason: Map<string, number> = new Map();
  readonly user: PoolUser;
  readonly #options: RouterOptions;
  readonly #sockets: Set<Socket> = new Set();
  readonly #roleSettings: RoleLevelRouterSettings = { continuity: undefined };
  #startPromise: Promise<Router> | null = null;
  #topologySource: StartableTopologySource | null = null;
  #router: Router | null = null;
  #stopped = false;

  constructor(config: ResolvedClientConfig) {
    this.config = config;
    const { user = '', database = '' } = new pg.Client(config.pgOptions);
    this.user = new PoolUserRegistry(() => null).resolve(
      { user, credential: { kind: 'keys', keys: NO_SCRAM_KEYS } },
      database,
      new Map(),
      UNKNOWN_LOGIN_PROFILE,
    );
    this.#options = {
      ...DEFAULT_ROUTER_OPTIONS,
      router: { user, password: '', database },
      connect: createPgConnector(config, this.#sockets, this.#roleSettings),
      connectTimeoutMs: config.pgOptions.connectionTimeoutMillis || CONNECT_TIMEOUT_MS,
      consistency: config.consistency,
      strongScope: config.strongScope,
      maxLagMs: config.maxLagMs,
      freshWaitMs: config.freshWaitMs,
      onStale: config.onStale,
      readsOnPrimary: config.readsOnPrimary,
      readsInTransactions: config.readsInTransactions,
      allowFunctions: config.allow,
      denyFunctions: config.deny,
      extensionFunctions: config.extensions,
      holdTimeoutMs: config.holdTimeoutMs,
      maxHeld: config.maxHeld,
      poolSize: NO_CONNECTION_LIMIT,
      maxServerConnections: NO_CONNECTION_LIMIT,
      serverIdleMs: config.idleTimeoutMs || Number.POSITIVE_INFINITY,
      lanes: config.lanes ? 'on' : 'off',
    };
  }

  /**
   * The `understudy.continuity` setting of the role or database, which controls whether a transaction may be replayed
   * after its server is lost. Returns the default until a server has reported the setting.
   */
  get continuity(): RouterOptions['continuity'] {
    return parseTransactionRecoveryMode(this.#roleSettings.continuity ?? '') ?? 'on';
  }

  /** The router, or null if it has not started yet. */
  get startedRouter(): Router | null {
    return this.#router;
  }

  /**
   * Resolves when statements can be routed. Does not reject if no server is available; each statement then waits for a
   * server itself.
   */
  start(): Promise<Router> {
    this.#startPromise ??= this.#start();
    return this.#startPromise;
  }

  async #start(): Promise<Router> {
    const topologySource = this.#createTopologySource();
    this.#topologySource = topologySource;
    const [parser] = await Promise.all([loadSqlParser(warn), topologySource.start()]);
    const router = new Router({
      options: this.#options,
      topologySource,
      parser,
      onEvent: () => undefined,
      onTopology: () => undefined,
      stats: this.stats,
      statements: new StatementSampler(),
      commitCounter: new SharedCommitCounter(),
      peers: { broadcast: () => undefined },
      tables: {
        show: table => Promise.reject(proxyOnlyTableError(table)),
        explain: () => Promise.reject(proxyOnlyTableError('explain')),
      },
    });
    const { catalog } = router.context.databases.get(this.user.database, this.user.identity);
    await Promise.all([router.start(), catalog.waitForLoad(CATALOG_LOAD_TIMEOUT_MS)]);
    this.#router = router;
    if (this.#stopped) router.stop();
    return router;
  }

  #createTopologySource(): StartableTopologySource {
    const { source } = this.config;
    switch (source.kind) {
      case 'understudy':
        return new ApiTopologySource(source.apis, source.transport);
      case 'addresses':
      case 'patroni':
        return createPolledTopology(this.#options, source, warn);
      default:
        return source satisfies never;
    }
  }

  /**
   * Lets a misconfigured client fail fast instead of waiting for a failover. Does nothing once a server of the cluster
   * is known. Until then, if the topology source is a list of addresses, rejects if a connection to the first address
   * fails. With any other topology source, rejects without trying to connect.
   */
  async checkReachable(): Promise<void> {
    if (this.#router?.context.topologyTracker.topology.term !== 0) return;
    const address: Address = firstConfiguredAddress(this.config.source);
    if (this.config.source.kind !== 'addresses')
      throw new Error(`no server of the cluster is known yet at ${address.host}:${address.port}`);
    (await connectAsRouterRole(address, this.#options, { mayBePooler: true })).end();
  }

  /** True if the statement `text`, which has just completed, may have committed a change. */
  mayHaveCommitted(text: string): boolean {
    const { database, identity } = this.user;
    return (
      this.#router?.context.databases.get(database, identity).classifier.classifyText(text).parsed.destination !==
      'replica'
    );
  }

  /** Stops the router. Resolves when all its connections are closed. */
  async stop(): Promise<void> {
    if (this.#stopped) return;
    this.#stopped = true;
    this.#topologySource?.stop();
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
const NO_SCRAM_KEYS = { clientKey: Buffer.alloc(0), serverKey: null };

const proxyOnlyTableError = (table: string): StatementRefused =>
  new StatementRefused({
    severity: 'ERROR',
    code: '0A000',
    message: `understudy.${table} is a table of the proxy; see pool.routes`,
  });
