// The `pg.Client` subclass that is exported as `Client` and used by `Pool`. It connects pg to a router session through a `VirtualSocket`.

import { newSessionCausality, type SessionCausality } from '@understudy/core/routing';
import { SettingsSet } from '@understudy/router/servers/settings-set';
import type { OnRoute } from '@understudy/router/session/session-parts';
import type { Session as RouterSession } from '@understudy/router/session/session';
import { refusalOf } from '@understudy/router/session/session-start';
import { backend, readStartup } from '@understudy/wire';
import pg from 'pg';
import { connectionConfig, firstAddress } from '../config.ts';
import type { ClientConfig } from '../options.ts';
import { currentSession, type Session } from '../session.ts';
import type { ClientRouter } from './client-router.ts';
import { type Backend, type Cancellable, newProcessId, ownerOf, translate } from './process-ids.ts';
import { type Callback, type QueryObject, QuickQuery } from './quick-query.ts';
import { releaseRouter, retainRouter, routerFor } from './registry.ts';
import { routeInfo } from './routes.ts';
import { type SessionEnd, VirtualSocket } from './virtual-socket.ts';

/** A query object that writes to the connection itself: cursors, streams, COPY and pg's own Query. */
interface Submittable {
  readonly text?: string;
  readonly cursor?: { readonly text?: string };
  callback?: unknown;
  query_timeout?: number | undefined;
  submit(connection: unknown): unknown;
}

/** Internal members of pg's Client. */
interface Inside {
  _queryable: boolean;
}

/** A pg client that is connected to a router session in this process, with which it speaks the PostgreSQL protocol as it would with a server. The loss of a server fails at most one statement and never closes the client. */
export class RoutedClient extends pg.Client implements Cancellable {
  readonly #options: ClientConfig;
  #router: ClientRouter;
  #session: RouterSession | null = null;
  /** Tracks the client's reads and writes outside any application `Session`. */
  #causality: SessionCausality = newSessionCausality();
  /** Text of the statement most recently submitted to the router. */
  #text = '';
  /** Set while the token of a commit is not known yet. Callbacks of later queries wait for it, to preserve their order. */
  #settling: Promise<void> | null = null;

  constructor(config?: string | ClientConfig) {
    const options: ClientConfig = typeof config === 'string' ? { connectionString: config } : (config ?? {});
    const router = routerFor(options);
    const socket = new VirtualSocket();
    const { base, source } = router.config;
    const connectionTimeoutMillis = options.connectionTimeoutMillis ?? 0;
    // TLS applies only to the backend connections, not to the virtual socket.
    super({ ...connectionConfig(base, firstAddress(source)), connectionTimeoutMillis, ssl: false, stream: socket as never });
    this.#options = options;
    this.#router = router;
    socket.far.on('data', startup => void this.#serve(startup, socket.far));
  }

  // ---- Router side of the connection

  async #serve(startup: Buffer, far: SessionEnd): Promise<void> {
    // Hold back messages that follow the startup packet until the session has started.
    far.pause();
    const said = readStartup(startup);
    if (said.kind === 'packet' && said.packet.kind === 'cancel') {
      await ownerOf(said.packet.key.processId)?.cancel();
      return far.end();
    }
    const shared = retainRouter(this.#options);
    this.#router = shared;
    far.on('close', () => releaseRouter(shared));
    try {
      const router = await shared.start();
      await shared.checkReachable();
      const { config, continuity } = shared;
      const { consistency, maxLagMs } = config;
      this.#session = router.session({
        socket: far,
        user: shared.user,
        // Backend connections are already opened with the settings from pg's options.
        settings: SettingsSet.EMPTY,
        wishes: { route: 'auto', consistency, continuity, maxLagMs },
        token: null,
        onRoute: this.#onRoute,
        onEnd: () => undefined,
      });
      far.write(backend.AUTHENTICATION_OK);
      await this.#session.begin(backend.backendKeyData({ processId: newProcessId(this), secret: Buffer.alloc(4) }), Buffer.alloc(0));
    } catch (error) {
      refuse(far, error as Error);
    }
  }

  readonly #onRoute: OnRoute = (unit, route) => {
    const info = routeInfo(unit, route, this.#router, this.#text);
    if (info !== null) this.emit('route', info);
  };

  get backend(): Backend | null {
    const working = this.#session?.working;
    return working?.key ? { address: working.address, processId: working.key.processId } : null;
  }

  async cancel(): Promise<void> {
    await this.#session?.cancel();
  }

  /** Called when the client returns to the pool. A client with session state is marked unusable, so that the pool discards it and the next user cannot see that state. */
  handedBack(): void {
    const session = this.#session;
    // Releasing a client with a running statement is the caller's mistake. As with pg, the next user waits for it.
    if (session === null || session.activity === 'active') return;
    this.#causality = newSessionCausality();
    if (session.leavesTraces) (this as unknown as Inside)._queryable = false;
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
    const given = copyOf(typeof config === 'string' ? { text: config } : (config as QueryObject), values);
    const last = typeof values === 'function' ? values : (callback ?? (config as QueryObject).callback);
    if (last !== undefined && last !== null && typeof last !== 'function') throw new TypeError('callback is not a function');
    if (typeof last === 'function') return this.#run(given, scope, last as Callback) as never;
    return new Promise((resolve, reject) => {
      this.#run(given, scope, (error, result) => (error ? reject(error) : resolve(result)));
    }).catch((error: Error) => {
      // Replace the stack trace of the socket event with one that leads to the caller.
      Error.captureStackTrace(error);
      throw error;
    }) as never;
  }

  #run(given: QueryObject, scope: Session | null, tell: Callback): void {
    const { text = '' } = given;
    const elsewhere = translate(text, given.values);
    if (elsewhere !== null) {
      const { base, source } = this.#router.config;
      const where = connectionConfig(base, elsewhere.address ?? firstAddress(source));
      askThere(where, { ...given, text: elsewhere.text, values: elsewhere.values }).then(
        result => tell(null, result),
        (error: Error) => tell(error),
      );
      return;
    }
    const query = QuickQuery.of(given) ?? (new pg.Query(given as never) as unknown as Submittable);
    query.callback = scope === null ? tell : this.#told(text, scope, tell);
    query.query_timeout = given.query_timeout;
    this.#beforeSubmit(query, text, scope);
    super.query(query as never);
  }

  /** Attributes the query's reads and writes to its session at the moment it is submitted to the router. */
  #beforeSubmit(query: Submittable, text: string, scope: Session | null): void {
    const submit = query.submit;
    query.submit = connection => {
      this.#text = text;
      this.#session?.belongTo(scope?.begin() ?? this.#causality);
      return submit.call(query, connection);
    };
  }

  /** Wraps a callback so that a commit inside a session is reported only after the session's token covers it. */
  #told(text: string, scope: Session, tell: Callback): Callback {
    return (error, result) => {
      if (!error && this.getTransactionStatus() === 'I' && this.#router.mayCommit(text)) {
        const settling = (this.#settling ?? Promise.resolve()).then(() => scope.settle());
        this.#settling = settling;
        void settling.then(() => {
          if (this.#settling === settling) this.#settling = null;
        });
      }
      if (this.#settling === null) tell(error, result);
      else void this.#settling.then(() => tell(error, result));
    };
  }
}

function copyOf(given: QueryObject, values: unknown): QueryObject {
  const { text, name, rowMode, types, queryMode, binary, rows, portal, query_timeout } = given;
  const own = typeof values === 'function' || values === undefined || values === null ? given.values : values;
  return { text, name, values: own, rowMode, types, queryMode, binary, rows, portal, query_timeout } as QueryObject;
}

/** Runs one query on a dedicated connection and closes it. */
async function askThere(where: pg.ClientConfig, query: QueryObject): Promise<unknown> {
  const client = new pg.Client(where);
  client.on('error', () => undefined);
  try {
    await client.connect();
    return await client.query(query as pg.QueryConfig);
  } finally {
    void client.end().catch(() => undefined);
  }
}

/** Fails the client's connection attempt. Errors that pg raised while connecting to a server are passed on unchanged; others are sent as an ErrorResponse. */
function refuse(far: SessionEnd, error: Error): void {
  const { cause, name } = error;
  if (cause instanceof Error) return far.destroy(cause);
  if (name === 'Error' || name === 'AggregateError') return far.destroy(error);
  far.write(refusalOf(error));
  far.end();
}
