// Application-level sessions, which provide read-your-writes and monotonic reads across requests and processes. A
// session tracks its floor (the minimum WAL position that its next read must see) and encodes it as a token, which the
// application passes from one request to the next.

import { AsyncLocalStorage } from 'node:async_hooks';
import {
  applyConsistencyToken,
  createSessionConsistencyState,
  formatConsistencyToken,
  parseConsistencyToken,
  type SessionConsistencyState,
} from '@understudy/core/routing';
import type pg from 'pg';
import type { SharedRouter } from './driver/shared-router.ts';

/**
 * How long `waitForPositions` waits for servers to report their WAL positions. After that, the token covers only the
 * positions known so far.
 */
const POSITION_WAIT_TIMEOUT_MS = 1_000;

const sessionStorage = new AsyncLocalStorage<Session | undefined>();

/** The pool methods through which a session runs its statements. */
interface SessionPool {
  query: pg.Pool['query'];
  connect: pg.Pool['connect'];
}

/**
 * One user's or job's view of the data across requests, processes and routers. Its reads see its own writes and never
 * see older data than its earlier reads. Send {@link Session.token} with the response, and pass it to `pool.session()`
 * on the next request.
 *
 * @example
 * const session = pool.session(tokenFromRequest);
 * await session.run(() => handle(request));
 * response.setHeader('x-understudy-token', session.token ?? '');
 */
export class Session {
  readonly #router: SharedRouter;
  readonly #pool: SessionPool;
  readonly #consistencyState: SessionConsistencyState = createSessionConsistencyState();
  #initialToken: string | null;
  #tokenRejectionReason: string | null = null;

  /** @internal: use `pool.session()`. */
  constructor(router: SharedRouter, pool: SessionPool, token: string | null | undefined) {
    this.#router = router;
    this.#pool = pool;
    this.#initialToken = token ?? null;
  }

  /** Same as `pool.query`, but within this session. */
  readonly query: pg.Pool['query'] = ((...args: unknown[]): unknown =>
    this.run(() => Reflect.apply(this.#pool.query, this.#pool, args))) as pg.Pool['query'];

  /**
   * Same as `pool.connect`. The client's statements belong to this session when they are issued inside {@link
   * Session.run}.
   */
  readonly connect: pg.Pool['connect'] = ((...args: unknown[]): unknown =>
    this.run(() => Reflect.apply(this.#pool.connect, this.#pool, args))) as pg.Pool['connect'];

  /**
   * Calls `callback` so that every statement issued in it, including from nested asynchronous calls, belongs to this
   * session. Returns the result of `callback`.
   */
  run<T>(callback: () => T): T {
    return sessionStorage.run(this, callback);
  }

  /**
   * The minimum WAL position that a later read must see, encoded as text. The position covers every acknowledged write
   * of this session, and every read for which the server has already reported a position. Null if the session has not
   * read or written anything yet.
   */
  get token(): string | null {
    this.#applyInitialToken();
    const { positions, sessionFloors } = this.#router.startedRouter?.context ?? {};
    // Called for its side effect: it updates the session's floor with the positions that the servers have reported.
    sessionFloors?.get(this.#consistencyState);
    const { floor } = this.#consistencyState;
    if (!positions?.systemIdentifier || floor.lsn === 0n) return this.#initialToken;
    return formatConsistencyToken({ systemIdentifier: positions.systemIdentifier, floor });
  }

  /**
   * Like {@link Session.token}, but first waits until the positions of all the session's reads and writes are known.
   */
  async settledToken(): Promise<string | null> {
    await this.waitForPositions();
    return this.token;
  }

  /**
   * The reason why the token passed to `pool.session()` was ignored, or null if it was not ignored. An invalid token
   * does not throw, because tokens are untrusted input.
   */
  get rejected(): string | null {
    this.#applyInitialToken();
    return this.#tokenRejectionReason;
  }

  /** @internal Waits until the WAL positions of all the session's reads and writes are known, or until a timeout. */
  async waitForPositions(): Promise<void> {
    this.#applyInitialToken();
    await this.#router.startedRouter?.context.sessionFloors.waitUntilKnown(
      this.#consistencyState,
      POSITION_WAIT_TIMEOUT_MS,
    );
  }

  /**
   * @internal Returns the record of what the session has read and written. The initial token is applied first, provided
   *   that the cluster's system identifier is known.
   */
  getConsistencyState(): SessionConsistencyState {
    this.#applyInitialToken();
    return this.#consistencyState;
  }

  #applyInitialToken(): void {
    const { positions, topologyTracker } = this.#router.startedRouter?.context ?? {};
    if (this.#initialToken === null || !topologyTracker || !positions?.systemIdentifier) return;
    const parsed = parseConsistencyToken(this.#initialToken, positions.systemIdentifier);
    if (parsed.ok) applyConsistencyToken(this.#consistencyState, parsed.floor, topologyTracker.topology);
    else this.#tokenRejectionReason = parsed.message;
    this.#initialToken = null;
  }
}

/**
 * Returns the session whose `run` encloses this call, or null outside any session.
 *
 * @example
 * const token = await currentSession()?.settledToken();
 */
export function currentSession(): Session | null {
  return sessionStorage.getStore() ?? null;
}

/**
 * Makes a callback run in the current session, or in none. pg calls it from whichever request has released a client or
 * opened a socket. Returns any other value unchanged.
 */
export function bindToCurrentSession<T>(callback: T): T {
  if (typeof callback !== 'function') return callback;
  const session = sessionStorage.getStore();
  return ((...args: unknown[]): unknown =>
    session === sessionStorage.getStore()
      ? callback(...args)
      : sessionStorage.run(session, () => callback(...args))) as T;
}

/**
 * Calls `callback` outside any session and returns its result.
 *
 * @example
 * // This write does not advance the current session's token.
 * await outsideSessions(() => pool.query('INSERT INTO page_views DEFAULT VALUES'));
 */
export function outsideSessions<T>(callback: () => T): T {
  return sessionStorage.run(undefined, callback);
}
