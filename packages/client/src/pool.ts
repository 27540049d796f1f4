// The `Pool` class, the main entry point of the client library.

import pg from 'pg';
import { explainStatement } from './driver/explain.ts';
import { getRouteCounts } from './driver/route-events.ts';
import { RoutedClient } from './driver/routed-client.ts';
import { releaseAndCloseSharedRouter, retainSharedRouter } from './driver/router-registry.ts';
import type { SharedRouter } from './driver/shared-router.ts';
import type { PoolConfig } from './options.ts';
import type { Explanation, RouteCounts, RouteInfo } from './route.ts';
import { bindToCurrentSession, Session } from './session.ts';

/**
 * A `pg.Pool` over a primary and its replicas. Reads go to replicas and, by default, see every write previously made
 * through this process. Writes and transactions go to the current primary. Arguments, results, events, counters and
 * errors are the same as pg's.
 *
 * The `route` event reports where each statement ran and why ({@link RouteInfo}).
 *
 * @example
 * const pool = new Pool({ connectionString: 'postgres://app@db1,db2,db3/shop' });
 * pool.on('route', ({ server, because }) => console.log(server, because));
 * await pool.query('INSERT INTO orders (id) VALUES (42)'); // on the primary
 * await pool.query('SELECT * FROM orders'); // on a replica that has the new row
 */
export class Pool extends pg.Pool {
  readonly #router: SharedRouter;

  constructor(config: PoolConfig = {}) {
    super(config);
    (this as unknown as { Client: unknown }).Client = RoutedClient;
    this.#router = retainSharedRouter(this.options as PoolConfig);
    this.on('connect', client => {
      client.on('route' as never, ((info: RouteInfo) => this.#emitRoute(info)) as never);
    });
    this.on('release', (_error, client) => (client as unknown as RoutedClient).onRelease());
  }

  /**
   * Creates a session whose reads see the session's own writes. Another process can continue the session by passing the
   * session's token.
   *
   * @param token The `token` of an earlier session. An invalid token is ignored, and `Session.rejected` gives the
   *   reason.
   * @example
   * const session = pool.session(tokenFromRequest);
   * await session.query('SELECT * FROM orders');
   */
  session(token?: string | null): Session {
    return new Session(this.#router, this, token);
  }

  /**
   * Returns where the statement would be routed now, and why, without running it.
   *
   * @example
   * const { role, because } = await pool.explain('SELECT * FROM orders');
   */
  explain(text: string): Promise<Explanation> {
    return explainStatement(this.#router, text);
  }

  /** Routing counters since the first pool for this cluster was created in this process. */
  get routes(): RouteCounts {
    return getRouteCounts(this.#router);
  }

  override on(event: 'route', listener: (info: RouteInfo) => void): this;
  override on(event: 'error' | 'release', listener: (error: Error, client: pg.PoolClient) => void): this;
  override on(event: 'connect' | 'acquire' | 'remove', listener: (client: pg.PoolClient) => void): this;
  override on(event: string, listener: (...args: never[]) => void): this {
    return super.on(event as 'connect', listener as (client: pg.PoolClient) => void);
  }

  override connect(): Promise<pg.PoolClient>;
  override connect(callback: Parameters<pg.Pool['connect']>[0]): void;
  override connect(callback?: Parameters<pg.Pool['connect']>[0]): unknown {
    return super.connect(bindToCurrentSession(callback!));
  }

  override end(): Promise<void>;
  override end(callback: (error?: Error) => void): void;
  override end(callback?: (error?: Error) => void): Promise<void> | undefined {
    const ending = super.end().then(() => releaseAndCloseSharedRouter(this.#router));
    if (callback === undefined) return ending;
    ending.then(
      () => process.nextTick(callback),
      (error: Error) => process.nextTick(callback, error),
    );
    return undefined;
  }

  #emitRoute(info: RouteInfo): void {
    (this as unknown as NodeJS.EventEmitter).emit('route', info);
  }
}
