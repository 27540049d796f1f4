// Spares the primary the query that looks up a role at each login, which matters for applications that connect for
// every request. A replica that has replayed every commit runs the query instead. The replica can only confirm the
// primary's last result: after any difference, delay or failure, the primary is asked.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { type BackendConnection, connectAsRouterRole, isSameLoginRow, type SessionContext } from '@understudy/router';
import { LRUCache } from 'lru-cache';
import type { ProxyOptions } from '../options.ts';

type Row = readonly (string | null)[];

/** The primary is asked again after this time, because no replica can tell that it has reloaded its configuration. */
const MAX_RESULT_AGE_MS = 5_000;
/** The longest times that a login waits for the replica to catch up, and for its whole answer. */
const MAX_REPLAY_WAIT_MS = 20;
const MAX_ANSWER_WAIT_MS = 200;
/** With servers further away, the primary is always asked, because a replica that is behind costs more round trips. */
const MAX_ROUND_TRIP_MS = 20;

/** Runs the queries that return at most one row, which ends with `LOGIN_PROFILE_COLUMNS`. */
export class LoginLookup {
  readonly #options: ProxyOptions;
  readonly #router: Pick<SessionContext, 'topologyTracker' | 'freshness' | 'positions'>;
  /** The primary's last result for each query. The row is empty if there was none. */
  readonly #results: LRUCache<string, { readonly row: Row; readonly atMs: number }>;
  #replica: { readonly id: string; readonly connection: Promise<BackendConnection> } | null = null;
  /** After a failure, no replica is asked until this time. */
  #retryAtMs = 0;
  /** Selects the replica, so that another one is tried after a failure. */
  #failureCount = 0;

  constructor(options: ProxyOptions, router: Pick<SessionContext, 'topologyTracker' | 'freshness' | 'positions'>) {
    this.#options = options;
    this.#results = new LRUCache({ max: options.maxSecrets });
    this.#router = router;
  }

  /** Returns the row as of the call or later, or an empty one. Rejects if `queryPrimary` is needed and rejects. */
  async query(sql: string, queryPrimary: (sql: string) => Promise<readonly Row[]>): Promise<Row> {
    const atMs = performance.now();
    const last = this.#results.get(sql);
    if (last !== undefined && atMs - last.atMs < MAX_RESULT_AGE_MS && atMs >= this.#retryAtMs && this.#isNear) {
      const row = await this.#queryReplicaInTime(sql);
      if (row !== null && isSameLoginRow(row, last.row)) return last.row;
    }
    const [row = []] = await queryPrimary(sql);
    this.#results.set(sql, { row, atMs });
    return row;
  }

  get #isNear(): boolean {
    return this.#router.positions.minRoundTripMs <= MAX_ROUND_TRIP_MS;
  }

  /** Closes the connection to the replica. */
  end(): void {
    this.#replica?.connection.then(
      connection => connection.end(),
      () => undefined,
    );
    this.#replica = null;
  }

  async #queryReplicaInTime(sql: string): Promise<Row | null> {
    const abort = new AbortController();
    const timeout = sleep(MAX_ANSWER_WAIT_MS, undefined, { signal: abort.signal }).then(() => {
      throw new Error('the replica did not answer in time');
    });
    try {
      return await Promise.race([this.#queryReplica(sql), timeout]);
    } catch {
      this.end();
      this.#failureCount += 1;
      this.#retryAtMs = performance.now() + MAX_RESULT_AGE_MS;
      return null;
    } finally {
      abort.abort();
    }
  }

  /** Returns null if there is no replica, or if it is behind. */
  async #queryReplica(sql: string): Promise<Row | null> {
    const { replicas } = this.#router.topologyTracker.topology;
    const server = replicas[this.#failureCount % replicas.length];
    if (server?.id !== this.#replica?.id) this.end();
    if (server === undefined) return null;
    this.#replica ??= { id: server.id, connection: connectAsRouterRole(server, this.#options) };
    const connection = await this.#replica.connection;
    const rows = await this.#router.freshness.queryFreshReplica(server.id, connection, sql, MAX_REPLAY_WAIT_MS);
    return rows && (rows[0] ?? []);
  }
}
