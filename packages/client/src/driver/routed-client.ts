// The `pg.Client` subclass that is exported as `Client` and used by `Pool`. It connects pg to a router session through
// a `VirtualSocket`.

import { createSessionConsistencyState, type SessionConsistencyState } from '@understudy/core/routing';
import type { RouteListener, Session as RouterSession } from '@understudy/router';
import { SettingValueMap, toStartupFailure } from '@understudy/router';
import { backend, readStartupPacket } from '@understudy/wire';
import pg from 'pg';
import { firstConfiguredAddress } from '../config.ts';
import type { ClientConfig } from '../options.ts';
import { bindToCurrentSession, currentSession, type Session } from '../session.ts';
import { queryOnNewConnection } from './pg-connector.ts';
import { countAndPublishRoute } from './route-events.ts';
import { getSharedRouter, releaseSharedRouter, retainSharedRouter } from './router-registry.ts';
import type { SharedRouter } from './shared-router.ts';
import {
  allocateVirtualPid,
  type BackendProcessAddress,
  type CancellableClient,
  findClientByVirtualPid,
  translateVirtualPids,
} from './virtual-pids.ts';
import { type RouterSideSocket, VirtualSocket } from './virtual-socket.ts';

type QueryCallback = (error: Error | null | undefined, result?: unknown) => void;

/**
 * The object form of the argument of pg's `query()`. It is read property by property, because some libraries pass
 * objects with getters.
 */
interface PgQueryConfig {
  readonly text?: string;
  readonly name?: string;
  readonly values?: unknown;
  readonly rowMode?: string;
  readonly types?: pg.CustomTypesConfig;
  readonly queryMode?: string;
  readonly binary?: boolean;
  readonly rows?: number;
  readonly portal?: string;
  readonly query_timeout?: number;
  readonly callback?: QueryCallback;
}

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
 * A pg client that is connected to a router session in this process instead of a server. The two communicate in the
 * ordinary PostgreSQL protocol. If a server is lost, at most one statement fails, and the client stays connected.
 */
export class RoutedClient extends pg.Client implements CancellableClient {
  readonly #options: ClientConfig;
  #router: SharedRouter;
  #routerSession: RouterSession | null = null;
  /**
   * Records the WAL positions of the client's reads and writes, so that its later reads never return older data. Used
   * for statements that run outside any application `Session`.
   */
  #consistencyState: SessionConsistencyState = createSessionConsistencyState();
  /** Text of the statement most recently submitted to the router. */
  #lastStatementText = '';
  /**
   * Non-null while an application `Session` waits for the WAL position of a commit. The session adds that position to
   * its consistency token. Callbacks of later queries also wait for this promise, so that all callbacks run in order.
   */
  #tokenUpdate: Promise<void> | null = null;
  /** Older versions of pg do not keep the transaction status. */
  #isInTransaction = false;

  constructor(config?: string | ClientConfig) {
    const options: ClientConfig = typeof config === 'string' ? { connectionString: config } : (config ?? {});
    const router = getSharedRouter(options);
    const socket = new VirtualSocket();
    const { pgOptions, source } = router.config;
    const connectionTimeoutMillis = options.connectionTimeoutMillis ?? 0;
    // TLS applies only to the backend connections, not to the virtual socket.
    super({
      ...pgOptions,
      ...firstConfiguredAddress(source),
      connectionTimeoutMillis,
      ssl: false,
      stream: socket as never,
    });
    this.#options = options;
    this.#router = router;
    this.connection.on('readyForQuery', ({ status }: { status: string }) => (this.#isInTransaction = status !== 'I'));
    socket.routerSide.on('data', startup => void this.#startRouterSession(startup, socket.routerSide));
  }

  override connect(callback?: unknown): never {
    return super.connect(bindToCurrentSession(callback) as never) as never;
  }

  // ---- Router side of the connection

  async #startRouterSession(startup: Buffer, routerSide: RouterSideSocket): Promise<void> {
    // Hold back messages that follow the startup packet until the session has started.
    routerSide.pause();
    const parsed = readStartupPacket(startup);
    if (parsed.kind === 'packet' && parsed.packet.kind === 'cancel') {
      await findClientByVirtualPid(parsed.packet.key.processId)?.cancel();
      return routerSide.end();
    }
    const sharedRouter = retainSharedRouter(this.#options);
    this.#router = sharedRouter;
    routerSide.on('close', () => releaseSharedRouter(sharedRouter));
    try {
      const router = await sharedRouter.start();
      await sharedRouter.checkReachable();
      const { config, continuity } = sharedRouter;
      const { consistency, maxLagMs } = config;
      this.#routerSession = router.createSession({
        socket: routerSide,
        user: sharedRouter.user,
        // Empty, because the settings from pg's options are already applied when each backend connection is opened.
        settings: SettingValueMap.EMPTY,
        routerSettings: { route: 'auto', consistency, continuity, maxLagMs },
        token: null,
        onRoute: this.#onRoute,
        onEnd: () => undefined,
      });
      routerSide.write(backend.AUTHENTICATION_OK);
      await this.#routerSession.begin(
        backend.encodeBackendKeyData({ processId: allocateVirtualPid(this), secret: Buffer.alloc(4) }),
        Buffer.alloc(0),
      );
    } catch (error) {
      failConnection(routerSide, error as Error);
    }
  }

  readonly #onRoute: RouteListener = (request, route) => {
    const info = countAndPublishRoute(request, route, this.#router, this.#lastStatementText);
    if (info !== null) this.emit('route', info);
  };

  get backend(): BackendProcessAddress | null {
    const connection = this.#routerSession?.activeConnection;
    return connection?.cancelKey ? { address: connection.address, processId: connection.cancelKey.processId } : null;
  }

  async cancel(): Promise<void> {
    await this.#routerSession?.cancel();
  }

  /**
   * Called when the client is returned to the pool. Forgets the WAL positions of the previous user's reads and writes.
   * A client that has session state is marked unusable, so that the pool discards the client and the state cannot leak
   * to the next user.
   */
  onRelease(): void {
    const session = this.#routerSession;
    // An active session means that the application returned the client to the pool by mistake while a statement was
    // still running. As with pg, the client's next user waits for that statement to finish.
    if (session === null || session.activity === 'active') return;
    this.#consistencyState = createSessionConsistencyState();
    if (session.hasSessionState) (this as unknown as PgClientInternals)._queryable = false;
  }

  // ---- Queries

  override query(config: unknown, values?: unknown, callback?: unknown): never {
    if (config === null || config === undefined) return super.query(config as never);
    const appSession = currentSession();
    if (typeof (config as Submittable).submit === 'function') {
      const query = config as Submittable;
      this.#attributeToSessionOnSubmit(query, query.text ?? query.cursor?.text ?? '', appSession);
      query.callback &&= bindToCurrentSession(query.callback);
      return super.query(
        query as never,
        bindToCurrentSession(values) as never,
        bindToCurrentSession(callback) as never,
      ) as never;
    }
    const queryConfig = copyQueryConfig(
      typeof config === 'string' ? { text: config } : (config as PgQueryConfig),
      values,
    );
    const userCallback = typeof values === 'function' ? values : (callback ?? (config as PgQueryConfig).callback);
    if (userCallback !== undefined && userCallback !== null && typeof userCallback !== 'function')
      throw new TypeError('callback is not a function');
    if (typeof userCallback === 'function')
      return this.#runQuery(queryConfig, appSession, bindToCurrentSession(userCallback as QueryCallback)) as never;
    return new Promise((resolve, reject) => {
      this.#runQuery(queryConfig, appSession, (error, result) => (error ? reject(error) : resolve(result)));
    }).catch((error: Error) => {
      // Replace the stack trace of the socket event with one that leads to the caller.
      Error.captureStackTrace(error);
      throw error;
    }) as never;
  }

  #runQuery(queryConfig: PgQueryConfig, appSession: Session | null, onResult: QueryCallback): void {
    const { text = '' } = queryConfig;
    const translated = translateVirtualPids(text, queryConfig.values);
    if (translated !== null) {
      const { config } = this.#router;
      const address = translated.address ?? firstConfiguredAddress(config.source);
      queryOnNewConnection(config, address, {
        ...queryConfig,
        text: translated.text,
        values: translated.values,
      } as pg.QueryConfig).then(
        result => onResult(null, result),
        (error: Error) => onResult(error),
      );
      return;
    }
    const query = new pg.Query(queryConfig as never) as unknown as Submittable;
    query.callback = appSession === null ? onResult : this.#deferUntilTokenIncludesCommit(text, appSession, onResult);
    query.query_timeout = queryConfig.query_timeout;
    this.#attributeToSessionOnSubmit(query, text, appSession);
    super.query(query as never);
  }

  /**
   * Wraps the query's `submit` method, so that the query's reads and writes are attributed to `appSession`. The
   * attribution must wait until `submit` is called, because pg queues queries, and those ahead in the queue may belong
   * to another session.
   */
  #attributeToSessionOnSubmit(query: Submittable, text: string, appSession: Session | null): void {
    const submit = query.submit;
    query.submit = connection => {
      this.#lastStatementText = text;
      this.#routerSession?.setConsistencyState(appSession?.getConsistencyState() ?? this.#consistencyState);
      return submit.call(query, connection);
    };
  }

  /**
   * Wraps a query callback. If the query may have committed, the callback is delayed until the consistency token of
   * `appSession` includes the commit. The callback also waits for any token update of an earlier query.
   */
  #deferUntilTokenIncludesCommit(text: string, appSession: Session, onResult: QueryCallback): QueryCallback {
    return (error, result) => {
      if (!error && !this.#isInTransaction && this.#router.mayHaveCommitted(text)) {
        const tokenUpdate = (this.#tokenUpdate ?? Promise.resolve()).then(() => appSession.waitForPositions());
        this.#tokenUpdate = tokenUpdate;
        void tokenUpdate.then(() => {
          if (this.#tokenUpdate === tokenUpdate) this.#tokenUpdate = null;
        });
      }
      if (this.#tokenUpdate === null) onResult(error, result);
      else void this.#tokenUpdate.then(() => onResult(error, result));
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

/**
 * Fails the client's connection attempt. If `error` wraps another error, such as one that pg raised while connecting to
 * a server, the client gets the wrapped error. A plain Error or AggregateError is passed on unchanged. Any other error
 * is sent as an ErrorResponse.
 */
function failConnection(routerSide: RouterSideSocket, error: Error): void {
  const { cause, name } = error;
  if (cause instanceof Error) return routerSide.destroy(cause);
  if (name === 'Error' || name === 'AggregateError') return routerSide.destroy(error);
  routerSide.write(toStartupFailure(error).toErrorResponse());
  routerSide.end();
}
