// The internal connection over which the router queries one server's WAL position and samples its clock.

import { performance } from 'node:perf_hooks';
import { endOfLastRecord, formatLsn, type Lsn, parseLsn } from '@understudy/core/cluster';
import {
  averageQueueingMs,
  ClockOffsetEstimator,
  type EmptyCommit,
  holdLongestStallMs,
  type PrimaryObservation,
  type RoutableServer,
  SYSTEM_IDENTIFIER_QUERY,
} from '@understudy/core/routing';
import { ROUTING_SETTING_NAMES } from '@understudy/sql';
import { PRELOAD_SETTINGS } from '@understudy/sql/extensions';
import type { BackendConnection } from '../backend/connection.ts';
import { INSUFFICIENT_PRIVILEGE, StatementRefused } from '../backend/errors.ts';
import { PreparedInternalQuery } from '../backend/internal-query.ts';
import { isLoginRefusedForGood } from '../backend/login.ts';
import type { RouterOptions } from '../options.ts';
import { connectAsRouterRole } from '../pool/internal-connection.ts';
import { type ConfiguredSettings, ROLE_SETTINGS_SQL } from '../pool/login-defaults.ts';

/**
 * A position query in two variants. `withClock` also returns the values that are needed only now and then, and the
 * server's clock, in seconds, as its last column.
 */
interface PositionQuery {
  readonly plain: PreparedInternalQuery;
  readonly withClock: PreparedInternalQuery;
}

const CLOCK_SQL = "pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())";

const positionQuery = (columns: string, ...occasionalColumns: readonly string[]): PositionQuery => ({
  plain: new PreparedInternalQuery(`SELECT ${columns}`),
  withClock: new PreparedInternalQuery(`SELECT ${[columns, ...occasionalColumns, CLOCK_SQL].join(', ')}`),
});

/** The postmaster's start time, in a form that no setting affects. */
export const START_TIME_SQL = "EXTRACT('epoch' FROM pg_catalog.pg_postmaster_start_time())";

/**
 * The snapshot must be older than the position. It is, because pg_current_snapshot() returns the statement's snapshot,
 * which is taken before any column is evaluated.
 */
const PRIMARY_POSITION_QUERY = positionQuery(
  'pg_catalog.pg_backend_pid(), pg_catalog.pg_current_snapshot(), pg_catalog.pg_current_wal_insert_lsn()',
  'pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn())',
  'pg_catalog.pg_conf_load_time()',
);
/**
 * `reset_val` is unaffected by the SET commands of an internal connection, and follows a reload. A value for the
 * router's own role or database hides the cluster's, so such a setting is left out.
 */
const CONFIGURED_SETTINGS_SQL = `SELECT name, reset_val FROM pg_settings WHERE name = ANY ('{${ROUTING_SETTING_NAMES},${PRELOAD_SETTINGS},synchronous_standby_names}')
  AND name NOT IN (SELECT split_part(unnest(setconfig), '=', 1) FROM (${ROLE_SETTINGS_SQL}) AS own)`;
const EMPTY_COMMIT_CALL = 'pg_current_xact_id()::text';
/**
 * A nontransactional message changes no snapshot, so it raises the floor of no other router. An empty commit takes its
 * place if a consumer of logical decoding would receive the message. Returns the commit's ID, or an empty text.
 */
const FLUSH_CALL = `CASE WHEN EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database())
  THEN ${EMPTY_COMMIT_CALL} ELSE left(pg_logical_emit_message(false, 'understudy', '')::text, 0) END`;
const REPLICA_POSITION_QUERY = positionQuery(
  `pg_catalog.pg_last_wal_replay_lsn(), pg_catalog.pg_is_in_recovery() AND pg_catalog.pg_get_wal_replay_pause_state() <> 'not paused', ${START_TIME_SQL}`,
);
/** Interval between samples of the server's clock. It is short enough that each slow poll takes one. */
const CLOCK_SAMPLE_INTERVAL_MS = 190;
/** The first PostgreSQL version that supports WAIT FOR LSN. */
const WAIT_FOR_LSN_MIN_VERSION = 19;
const RECONNECT_DELAY_MS = 200;
/** A restart or a failover is over sooner, or shows in the topology. */
const UNREACHABLE_AFTER_MS = 5_000;

/** The replay position of a replica, and whether replay is paused. */
export interface ReplayStatus {
  readonly lsn: Lsn;
  readonly paused: boolean;
  /** See `START_TIME_SQL`. */
  readonly startTime: string;
}

/** A connection to one server for position queries. It logs in with the router's own role, and reconnects on demand. */
export class WalPositionMonitor {
  readonly server: RoutableServer;
  readonly clock: Readonly<ClockOffsetEstimator> = new ClockOffsetEstimator();
  /** The primary's values of `ROUTING_SETTING_NAMES`, as of a recent probe. Null before the first. */
  configuredSettings: ConfiguredSettings | null = null;
  #configLoadTime = '';
  /**
   * The time that recent position queries have taken beyond the network's round trip, because the server or the router
   * was busy. Any other query has such a delay too, so it says nothing about that query.
   */
  queueingMs = 0;

  readonly #options: RouterOptions;
  #connection: BackendConnection | null = null;
  /** Counts the connections so far. Process IDs alone do not identify a backend, because they are reused. */
  #connectionCount = 0;
  /** The primary's timeline, which the first probe on each connection fetches. It cannot change after that. */
  #timeline: number | null = null;
  #opening: Promise<BackendConnection> | null = null;
  #lastCloseOrFailureAtMs = Number.NEGATIVE_INFINITY;
  /** The failed logins since the last successful one: the time of the first, and the time and error of the last. */
  #failures: { readonly sinceMs: number; readonly atMs: number; readonly reason: string } | null = null;
  /** True if the server has refused the last login, for a reason other than starting or stopping. */
  isRefused = false;
  #ended = false;
  #lastClockSampleAtMs = Number.NEGATIVE_INFINITY;
  /** Number of queries that the server has not answered yet. */
  #pendingQueries = 0;
  /** When the server last answered, or got a query while it had none. */
  #silentSinceMs = 0;
  /** The result of {@link getStallMs} at the last answer. */
  #stallMs = 0;
  #answeredAtMs = 0;
  #watchdog: NodeJS.Timeout | null = null;
  /** Becomes `EMPTY_COMMIT_CALL` if the router's role may not emit messages. */
  #flushCall = FLUSH_CALL;

  constructor(server: RoutableServer, options: RouterOptions) {
    this.server = server;
    this.#options = options;
  }

  /**
   * Runs arbitrary SQL on the monitor's connection and returns the rows as text. Rejects on a server error or a
   * timeout.
   */
  query(sql: string): Promise<(string | null)[][]> {
    return this.#withTimeout(connection => connection.query(sql));
  }

  /** Like {@link query}, for a statement that runs often. */
  run(query: PreparedInternalQuery, parameters: readonly string[]): Promise<(string | null)[][]> {
    return this.#withTimeout(connection => query.run(connection, parameters));
  }

  /**
   * Returns the primary's snapshot and the end of its WAL. Rejects if the server is not a primary or does not respond
   * in time.
   */
  async probePrimary(): Promise<PrimaryObservation> {
    if (this.server.refusesPositions) throw new Error('the server refuses to tell its position');
    if (this.#timeline === null) this.#lastClockSampleAtMs = Number.NEGATIVE_INFINITY;
    const [pid, snapshot, lsn, walFile, loadTime] = (await this.#queryPosition(PRIMARY_POSITION_QUERY)) ?? [];
    // A WAL segment name starts with the timeline, as eight hexadecimal digits.
    if (walFile) this.#timeline = Number.parseInt(walFile.slice(0, 8), 16);
    if (loadTime && loadTime !== this.#configLoadTime) {
      const values = Object.fromEntries(await this.query(CONFIGURED_SETTINGS_SQL));
      this.configuredSettings = { values, readAtMs: performance.now() };
      this.#configLoadTime = loadTime;
    }
    if (!snapshot || !lsn || this.#timeline === null) throw new Error('no position');
    const position = { timeline: this.#timeline, lsn: endOfLastRecord(parseLsn(lsn)) };
    return { backend: this.#identifyBackend(pid), snapshot, position };
  }

  /**
   * Makes the WAL writer flush all WAL so far (XLogSetAsyncXactLSN in xlog.c), unless it has reached `lsn`.
   * Waits neither for the disk nor for standbys. Returns the empty transaction, if one had to be committed.
   */
  async requestFlush(lsn: Lsn): Promise<EmptyCommit | null> {
    try {
      const [row] = await this.query(`SET LOCAL synchronous_commit = off; SELECT pg_backend_pid(), ${this.#flushCall}
        WHERE pg_current_wal_flush_lsn() < '${formatLsn(lsn)}'`);
      return row?.[1] ? { backend: this.#identifyBackend(row[0]), xid: BigInt(row[1]) } : null;
    } catch (error) {
      const isDenied = error instanceof StatementRefused && error.fields.code === INSUFFICIENT_PRIVILEGE;
      if (!isDenied || this.#flushCall === EMPTY_COMMIT_CALL) throw error;
      this.#flushCall = EMPTY_COMMIT_CALL;
      return this.requestFlush(lsn);
    }
  }

  /** The process ID is included because a pooler in front of the server may change the backend of a connection. */
  #identifyBackend(pid: string | null | undefined): string {
    return `${this.#connectionCount}:${pid}`;
  }

  /** Returns the replica's replay status, or null if the server is not a replica. */
  async fetchReplayStatus(): Promise<ReplayStatus | null> {
    const row = await this.#queryPosition(REPLICA_POSITION_QUERY);
    const text = row?.[0];
    return text === null || text === undefined
      ? null
      : { lsn: parseLsn(text), paused: row?.[1] === 't', startTime: row?.[2] ?? '' };
  }

  /** Returns the last error if all logins have failed for some seconds, and are still being tried. Otherwise null. */
  get lastingFailure(): string | null {
    if (this.#failures === null) return null;
    const { sinceMs, atMs, reason } = this.#failures;
    const isCurrent = performance.now() - atMs < 2 * this.#options.connectTimeoutMs;
    return isCurrent && atMs - sinceMs >= UNREACHABLE_AFTER_MS ? reason : null;
  }

  /** False if the server is older than PostgreSQL 19, or not connected yet. */
  get canWaitForReplay(): boolean {
    return Number.parseInt(this.#connection?.parameters.get('server_version') ?? '0', 10) >= WAIT_FOR_LSN_MIN_VERSION;
  }

  /**
   * Blocks in WAIT FOR LSN until the replica has replayed up to `lsn` or `timeoutMs` has passed, which avoids polling.
   * WAIT FOR LSN ignores timelines, so the caller must confirm the position with {@link fetchReplayStatus}.
   */
  async waitForReplay(lsn: Lsn, timeoutMs: number): Promise<void> {
    await this.query(`WAIT FOR LSN '${formatLsn(lsn)}' WITH (TIMEOUT '${Math.ceil(timeoutMs)}ms', NO_THROW)`);
  }

  /**
   * Returns the system identifier, which all servers of a cluster share. Returns null if the router's role lacks the
   * privilege to read it.
   */
  async fetchSystemIdentifier(): Promise<string | null> {
    try {
      return (await this.query(SYSTEM_IDENTIFIER_QUERY))[0]?.[0] ?? null;
    } catch (error) {
      if (error instanceof StatementRefused) return null;
      throw error;
    }
  }

  /** Closes the connection. Queries that are still pending reject, because the server may never answer them. */
  end(): void {
    this.#ended = true;
    this.#connection?.end();
    this.#connection = null;
  }

  /** Returns true if the next probe also reads the server's clock and checks its settings. */
  isClockSampleDue(): boolean {
    return performance.now() - this.#lastClockSampleAtMs >= CLOCK_SAMPLE_INTERVAL_MS;
  }

  /** Runs a position query and returns its only row. Also samples the server's clock if a sample is due. */
  async #queryPosition(query: PositionQuery): Promise<(string | null)[] | undefined> {
    // Connect first, so that connection setup does not count as round-trip time.
    if (this.#connection === null) await this.#open();
    const withClock = this.isClockSampleDue();
    const sentAtMs = performance.now();
    if (withClock) this.#lastClockSampleAtMs = sentAtMs;
    const [row] = await this.#withTimeout(connection => (withClock ? query.withClock : query.plain).run(connection));
    const receivedAtMs = performance.now();
    if (row && withClock) this.clock.record({ sentAtMs, serverTimeMs: Number(row.at(-1)) * 1000, receivedAtMs });
    this.queueingMs = averageQueueingMs(this.queueingMs, receivedAtMs - sentAtMs - this.clock.roundTripMs);
    return row;
  }

  /** Runs a query, and destroys the connection if the server does not respond within the connect timeout. */
  #withTimeout<T>(query: (connection: BackendConnection) => Promise<T>, connection = this.#connection): Promise<T> {
    if (connection === null) return this.#open().then(opened => this.#withTimeout(query, opened));
    const result = query(connection);
    if (this.#pendingQueries++ === 0) this.#silentSinceMs = performance.now();
    if (this.#watchdog === null) this.#closeIfUnresponsive();
    result.then(this.#onAnswer, this.#onAnswer);
    return result;
  }

  readonly #onAnswer = (): void => {
    const nowMs = performance.now();
    this.#stallMs = this.getStallMs(nowMs);
    this.#answeredAtMs = this.#silentSinceMs = nowMs;
    this.#pendingQueries -= 1;
  };

  /** See {@link holdLongestStallMs}. A pause of the router itself counts too. */
  getStallMs(nowMs: number): number {
    const silentMs = this.#pendingQueries > 0 ? nowMs - this.#silentSinceMs - this.clock.minRoundTripMs : 0;
    return holdLongestStallMs(this.#stallMs, nowMs - this.#answeredAtMs, silentMs);
  }

  /**
   * Destroys the connection if the server has been silent for too long, and otherwise restarts the watchdog timer.
   * One shared timer is cheaper than a timer per query, since most queries complete long before the timeout.
   */
  #closeIfUnresponsive(): void {
    this.#watchdog = null;
    if (this.#pendingQueries === 0) return;
    const leftMs = this.#silentSinceMs + this.#options.connectTimeoutMs - performance.now();
    if (leftMs <= 0) this.#connection?.destroy(new Error('the server did not answer in time'));
    else this.#watchdog = setTimeout(() => this.#closeIfUnresponsive(), leftMs).unref();
  }

  #open(): Promise<BackendConnection> {
    if (this.#ended) return Promise.reject(new Error('the monitor has ended'));
    if (performance.now() - this.#lastCloseOrFailureAtMs < RECONNECT_DELAY_MS)
      return Promise.reject(new Error('the server was unreachable a moment ago'));
    this.#opening ??= this.#connect().finally(() => {
      this.#opening = null;
    });
    return this.#opening;
  }

  async #connect(): Promise<BackendConnection> {
    try {
      const connection = await connectAsRouterRole(this.server, this.#options, {
        member: this.server.id,
        readsDefaults: true,
      });
      connection.socket.once('close', () => {
        if (this.#connection === connection) this.#connection = null;
        this.#timeline = null;
        this.#lastCloseOrFailureAtMs = performance.now();
      });
      this.#connectionCount += 1;
      this.#failures = null;
      this.isRefused = false;
      if (this.#ended) connection.end();
      else this.#connection = connection;
      return connection;
    } catch (error) {
      const atMs = (this.#lastCloseOrFailureAtMs = performance.now());
      this.#failures = { sinceMs: this.#failures?.sinceMs ?? atMs, atMs, reason: (error as Error).message };
      this.isRefused = isLoginRefusedForGood(error);
      throw error;
    }
  }
}
