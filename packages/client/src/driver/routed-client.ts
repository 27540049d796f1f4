// The `pg.Client` subclass that is exported as `Client` and used by `Pool`. It connects pg to a router session through
// a `VirtualSocket`.

import { newSessionCausality, type SessionCausality } from '@understudy/core/routing';
import type { RouteListener, Session as RouterSession } from '@understudy/router';
import { encodeStartupError, SettingsSet } from '@understudy/router';
import { backend, readStartup } from '@understudy/wire';
import pg from 'pg';
import { firstConfiguredAddress, pgConfigForServer } from '../config.ts';
import type { ClientConfig } from '../options.ts';
import { currentSession, type Session } from '../session.ts';
import { FastQuery, type PgQueryConfig, type QueryCallback } from './fast-query.ts';
import { recordRoute } from './route-events.ts';
import { getRouter, releaseRouter, retainRouter } from './router-registry.ts';
import type { SharedRouter } from './shared-router.ts';
import {
  allocateVirtualPid,
  type BackendLocation,
  type CancellableClient,
  findClientByVirtualPid,
  translateVirtualPids,
} from './virtual-pids.ts';
import { type RouterSideSocket, VirtualSocket } from './virtual-socket.ts';

/** A query object that writes to the connection itself: cursors, streams, COPY and pg's own Query. */
interface Submittable {
  readonly text?: string;
  readonly cursor?: { readonly text?: string };
  callback?: unknown;
  query_timeout?: number | undefined;
  submit(connection: unknown): unknown;
}

/** Internal members of pg's Client. */
interface PgClientInternals {
  _queryable: boolean;
}

/**
 * A pg client that is connected to a router session in this process, with which it speaks the PostgreSQL protocol as it
 * would with a server. The loss of a server fails at most one statement and never closes the client.
 */
export class RoutedClient extends pg.Client implements CancellableClient {
  readonly #options: ClientConfig;
  #router: SharedRouter;
  #session: RouterSession | null = null;
  /** Records what the client has read and written, so that its later reads see at least that much. Used for statements that run outside any application `Session`. */
  #causality: SessionCausality = newSessionCausality();
  /** Text of the statement most recently submitted to the router. */
  #text = '';
  /** Set while an application session is waiting to learn the WAL position of a commit, which its token must include. Callbacks of later queries wait for this promise too, so that callbacks run in order. */
  #pendingToken: Promise<void> | null = null;

  constructor(config?: string | ClientConfig) {
    const options: ClientConfig = typeof config === 'string' ? { connectionString: config } : (config ?? {});
    const router = getRouter(options);
    const socket = new VirtualSocket();
    const { base, source } = router.config;
    const connectionTimeoutMillis = options.connectionTimeoutMillis ?? 0;
    // TLS applies only to the backend connections, not to the virtual socket.
    super({
      ...pgConfigForServer(base, firstConfiguredAddress(source)),
      connectionTimeoutMillis,
      ssl: false,
      stream: socket as never,
    });
    this.#options = options;
    this.#router = router;
    socket.routerSide.on('data', startup => void this.#serve(startup, socket.routerSide));
  }

  // ---- Router side of the connection

  async #serve(startup: Buffer, routerSide: RouterSideSocket): Promise<void> {
    // Hold back messages that follow the startup packet until the session has started.
    routerSide.pause();
    const parsed = readStartup(startup);
    if (parsed.kind === 'packet' && parsed.packet.kind === 'cancel') {
      await findClientByVirtualPid(parsed.packet.key.processId)?.cancel();
      return routerSide.end();
    }
    const shared = retainRouter(this.#options);
    this.#router = shared;
    routerSide.on('close', () => releaseRouter(shared));
    try {
      const router = await shared.start();
      await shared.checkReachable();
      const { config, continuity } = shared;
      const { consistency, maxLagMs } = config;
      this.#session = router.createSession({
        socket: routerSide,
        user: shared.user,
        // Empty, because the settings from pg's options are already applied when each backend connection is opened.
        settings: SettingsSet.EMPTY,
        routerSettings: { route: 'auto', consistency, continuity, maxLagMs },
        token: null,
        onRoute: this.#onRoute,
        onEnd: () => undefined,
      });
      routerSide.write(backend.AUTHENTICATION_OK);
      await this.#session.begin(
        backend.backendKeyData({ processId: allocateVirtualPid(this), secret: Buffer.alloc(4) }),
        Buffer.alloc(0),
      );
    } catch (error) {
      failConnection(routerSide, error as Error);
    }
  }

  readonly #onRoute: RouteListener = (request, route) => {
    const info = recordRoute(request, route, this.#router, this.#text);
    if (info !== null) this.emit('route', info);
  };

  get backend(): BackendLocation | null {
    const working = this.#session?.activeConnection;
    return working?.key ? { address: working.address, processId: working.key.processId } : null;
  }

  async cancel(): Promise<void> {
    await this.#session?.cancel();
  }

  /**
   * Called when the client returns to the pool. A client with session state is marked unusable, so that the pool
   * discards it and the next user cannot see that state.
   */
  onRelease(): void {
    const session = this.#session;
    // The caller released the client while a statement is still running, which is a mistake. As with pg, the client's next user waits for that statement to finish.
    if (session === null || session.activity === 'active') return;
    this.#causality = newSessionCausality();
    if (session.hasSessionState) (this as unknown as PgClientInternals)._queryable = false;
  }

  // ---- Queries

  override query(config: unknown, values?: unknown, callback?: unknown): never {
    if (config === null || config === undefined) return super.query(config as never);
    const scope = currentSession();
    if (typeof (config as Submittable).submit === 'function') {
      const query = config as Submittable;
      this.#beforeSubmit(query, query.text ?? query.cursor?.text ?? '', scope);
      return super.query(query as never, values as never, callback as never) as never;
    }
    const queryConfig = copyQueryConfig(
      typeof config === 'string' ? { text: config } : (config as PgQueryConfig),
      values,
    );
    const userCallback = typeof values === 'function' ? values : (callback ?? (config as PgQueryConfig).callback);
    if (userCallback !== undefined && userCallback !== null && typeof userCallback !== 'function')
      throw new TypeError('callback is not a function');
    if (typeof userCallback === 'function')
      return this.#run(queryConfig, scope, userCallback as QueryCallback) as never;
    return new Promise((resolve, reject) => {
      this.#run(queryConfig, scope, (error, result) => (error ? reject(error) : resolve(result)));
    }).catch((error: Error) => {
      // Replace the stack trace of the socket event with one that leads to the caller.
      Error.captureStackTrace(error);
      throw error;
    }) as never;
  }

  #run(queryConfig: PgQueryConfig, scope: Session | null, finish: QueryCallback): void {
    const { text = '' } = queryConfig;
    const translated = translateVirtualPids(text, queryConfig.values);
    if (translated !== null) {
      const { base, source } = this.#router.config;
      const target = pgConfigForServer(base, translated.address ?? firstConfiguredAddress(source));
      queryOnNewConnection(target, { ...queryConfig, text: translated.text, values: translated.values }).then(
        result => finish(null, result),
        (error: Error) => finish(error),
      );
      return;
    }
    const query = FastQuery.tryCreate(queryConfig) ?? (new pg.Query(queryConfig as never) as unknown as Submittable);
    query.callback = scope === null ? finish : this.#deferUntilTokenKnown(text, scope, finish);
    query.query_timeout = queryConfig.query_timeout;
    this.#beforeSubmit(query, text, scope);
    super.query(query as never);
  }

  /** Hooks the query's `submit`, so that its reads and writes are attributed to `appSession`. This cannot be done right away, because pg queues queries and earlier ones may belong to another session. */
  #beforeSubmit(query: Submittable, text: string, scope: Session | null): void {
    const submit = query.submit;
    query.submit = connection => {
      this.#text = text;
      this.#session?.setCausality(scope?.begin() ?? this.#causality);
      return submit.call(query, connection);
    };
  }

  /** Wraps a callback so that a commit inside an application session is reported only after the session's token includes the commit's WAL position. */
  #deferUntilTokenKnown(text: string, scope: Session, finish: QueryCallback): QueryCallback {
    return (error, result) => {
      if (!error && this.getTransactionStatus() === 'I' && this.#router.mayCommit(text)) {
        const pendingToken = (this.#pendingToken ?? Promise.resolve()).then(() => scope.settle());
        this.#pendingToken = pendingToken;
        void pendingToken.then(() => {
          if (this.#pendingToken === pendingToken) this.#pendingToken = null;
        });
      }
      if (this.#pendingToken === null) finish(error, result);
      else void this.#pendingToken.then(() => finish(error, result));
    };
  }
}

function copyQueryConfig(queryConfig: PgQueryConfig, values: unknown): PgQueryConfig {
  const { text, name, rowMode, types, queryMode, binary, rows, portal, query_timeout } = queryConfig;
  const effectiveValues =
    typeof values === 'function' || values === undefined || values === null ? queryConfig.values : values;
  return {
    text,
    name,
    values: effectiveValues,
    rowMode,
    types,
    queryMode,
    binary,
    rows,
    portal,
    query_timeout,
  } as PgQueryConfig;
}

/** Runs one query on a dedicated connection and closes it. */
async function queryOnNewConnection(target: pg.ClientConfig, query: PgQueryConfig): Promise<unknown> {
  const client = new pg.Client(target);
  client.on('error', () => undefined);
  try {
    await client.connect();
    return await client.query(query as pg.QueryConfig);
  } finally {
    void client.end().catch(() => undefined);
  }
}

/**
 * Fails the client's connection attempt. Errors that pg raised while connecting to a server are passed on unchanged;
 * others are sent as an ErrorResponse.
 */
function failConnection(routerSide: RouterSideSocket, error: Error): void {
  const { cause, name } = error;
  if (cause instanceof Error) return routerSide.destroy(cause);
  if (name === 'Error' || name === 'AggregateError') return routerSide.destroy(error);
  routerSide.write(encodeStartupError(error));
  routerSide.end();
}
