// Keeps an in-memory copy of one database's catalog (the "snapshot") up to date. The SQL classifier uses the snapshot
// to find out whether a statement can write through a function, view or other object.
//
// A loop polls a cheap fingerprint of the catalog, and reloads the snapshot when the fingerprint changes or the router
// has seen DDL. The loop stops when the database is no longer used.

import { performance } from 'node:perf_hooks';
import {
  CATALOG_FINGERPRINT_QUERY,
  CatalogSnapshot,
  type FunctionSourceAnalysisCache,
  LatestCatalogLookup,
  readCatalog,
} from '@understudy/core/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { LoginRefused } from '../backend/login.ts';
import type { ServerAddress } from '../backend/socket.ts';

/** Schema changes that bypass the router are detected within this interval. */
const POLL_INTERVAL_MS = 1_000;
/**
 * The pause between polls is at least this many times the duration of a poll, which limits the load from a large
 * catalog.
 */
const POLL_BACKOFF_FACTOR = 20;
/** The pause between reloads is at least this many times the duration of the last reload. */
const RELOAD_BACKOFF_FACTOR = 1;
/** `mayFinishLoadingWithin` assumes that a reload can be up to this many times faster than the previous one. */
const MAX_RELOAD_SPEEDUP = 3;
/** Names that were not found are looked up again after this long. */
const MISSING_NAMES_TTL_MS = 10_000;
const MAX_MISSING_NAMES = 1_000;
/** Polling stops when no client has used the database for this many polls. */
const MAX_IDLE_POLLS = 60;
/** Long enough to read even a very large catalog. */
const QUERY_TIMEOUT_MS = 30_000;

const SERVER_REMOVED_ERROR = new Error('the server is no longer part of the cluster');

/** Finds user-defined rewrite rules (CREATE RULE), other than the SELECT rules of views. */
const HAS_RULES_SQL =
  "SELECT 1 FROM pg_catalog.pg_rewrite WHERE ev_type OPERATOR(pg_catalog.<>) '1' AND oid OPERATOR(pg_catalog.>=) 16384 LIMIT 1";

/**
 * Finds collations with the same name in several schemas, and same-named relations whose columns differ in collation.
 * Most columns have no collation or the default one (OID 100), and need not be compared.
 */
const AMBIGUOUS_COLLATIONS_SQL = `WITH columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid, attcollation FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND attcollation <> 0 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM pg_collation WHERE oid >= 16384 GROUP BY collname HAVING count(DISTINCT collnamespace) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT * FROM columns WHERE attcollation <> 100) own JOIN columns other USING (relname, attname, atttypid)
  WHERE own.attcollation <> other.attcollation LIMIT 1`;

/**
 * Finds domains that a RowDescription cannot tell apart, because it reports a domain as its base type. The query finds
 * two things:
 *
 * 1. Columns of same-named relations that differ in their domain.
 * 2. Domain names that exist in several schemas, since a cast or function may return such a domain.
 *
 * Different base types need no check, because the RowDescription shows them.
 */
const AMBIGUOUS_DOMAINS_SQL = `WITH domains AS MATERIALIZED (SELECT oid, typname, typbasetype FROM pg_type WHERE oid >= 16384 AND typtype = 'd' AND NOT pg_is_other_temp_schema(typnamespace)),
  columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM domains GROUP BY typname HAVING count(*) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT columns.*, typbasetype FROM columns JOIN domains ON domains.oid = atttypid) own JOIN columns other USING (relname, attname)
  WHERE own.atttypid <> other.atttypid
    AND (other.atttypid = own.typbasetype OR other.atttypid IN (SELECT oid FROM domains) OR own.typbasetype IN (SELECT oid FROM pg_type WHERE typtype = 'd'))
  LIMIT 1`;

export interface CatalogCacheOptions {
  /** Returns the servers that can be queried, the primary first. */
  readonly servers: () => readonly ServerAddress[];
  readonly open: (address: ServerAddress) => Promise<BackendConnection>;
  /** Called after each reload of the snapshot, whether the reload succeeded or failed. */
  readonly onUpdate: () => void;
}

/**
 * Caches the catalog of one database and detects catalog changes. While clients use the database, the cache holds an
 * internal connection, preferably to the primary.
 */
export class CatalogCache {
  /** Answers the SQL classifier's questions about functions, relations and other objects from the current snapshot. */
  readonly lookup: LatestCatalogLookup = new LatestCatalogLookup();
  readonly #options: CatalogCacheOptions;
  readonly #functionSourceCache: FunctionSourceAnalysisCache = new Map();
  #fingerprint: string | null = null;
  #hasRules = true;
  #typesDependOnSearchPath = false;
  /** Number of schema changes that this router has seen. Starts at 1, so that the first poll loads the catalog. */
  #invalidations = 1;
  /** Number of those schema changes that the snapshot reflects. */
  #handledInvalidations = 0;
  /** True if the catalog has not been polled recently, or if a detected change could not be loaded. */
  #needsPoll = true;
  /** Names that statements use but the snapshot lacks. The next poll looks them up. */
  readonly #requestedNames = new Set<string>();
  /** Names that have been looked up recently. If such a name is still not in the snapshot, no object has that name. */
  readonly #lookedUpNames = new Set<string>();
  #lookedUpNamesClearedAtMs = 0;
  readonly #loadWaiters = new Set<() => void>();
  #wasUsedSinceLastPoll = true;
  #connection: BackendConnection | null = null;
  #isPolling = false;
  /**
   * True if polling is suspended because of {@link disconnect} or because the database was dropped. The next statement
   * in the database resumes polling.
   */
  #isPollingSuspended = false;
  /** True if the last poll failed. Statements then do not wait for the next poll. */
  #lastPollFailed = false;
  #stopped = false;
  #lastLoadAtMs = Number.NEGATIVE_INFINITY;
  #lastLoadDurationMs = 0;
  #loadingSinceMs: number | null = null;
  /** Ends the pause between two polls. */
  #interruptSleep: (() => void) | null = null;

  constructor(options: CatalogCacheOptions) {
    this.#options = options;
  }

  /** True if the snapshot may not match the database's current catalog. */
  get isStale(): boolean {
    return this.#needsPoll || this.#handledInvalidations !== this.#invalidations;
  }

  /** True if statements have run in the database recently. */
  get isInUse(): boolean {
    return this.#isPolling;
  }

  /**
   * True if a rewrite rule (CREATE RULE) may turn a DML statement into several statements, each with its own result.
   */
  get mayHaveRules(): boolean {
    return this.isStale || this.#hasRules;
  }

  /**
   * True if the collations or domains of a query's result columns can depend on the search path. A RowDescription does
   * not show such a difference, yet the server refuses to execute a prepared statement whose result type has changed in
   * this way. Prepared statements then cannot be shared.
   */
  get typesDependOnSearchPath(): boolean {
    return this.#typesDependOnSearchPath;
  }

  /** Names of the custom settings that the database's functions set. */
  get customSettingNames(): ReadonlySet<string> {
    return this.lookup.snapshot?.customSettingNames ?? NO_SETTINGS;
  }

  /**
   * Records that a statement is about to run in the database, and starts polling if necessary. `unknownNames` are the
   * names in the statement that the snapshot lacks.
   *
   * Returns true if waiting for the next load may help, because the snapshot is stale or these names are about to be
   * looked up. Always returns false if the last poll failed.
   */
  recordUse(unknownNames: readonly string[]): boolean {
    this.#wasUsedSinceLastPoll = true;
    this.#isPollingSuspended = false;
    if (!this.#isPolling && !this.#stopped) {
      this.#needsPoll = true;
      void this.#pollLoop();
    }
    if (unknownNames.length === 0) return this.isStale && !this.#lastPollFailed;
    const requested = unknownNames.filter(name => !this.#lookedUpNames.has(name));
    for (const name of requested) if (this.#requestedNames.size < MAX_MISSING_NAMES) this.#requestedNames.add(name);
    if (requested.length > 0) this.#interruptSleep?.();
    return (this.isStale || requested.length > 0) && !this.#lastPollFailed;
  }

  /**
   * Returns true if all the names have been looked up recently and no reload is unfinished. The caller passes names
   * that the snapshot lacks, so true means that they are temporary tables or typos.
   */
  areKnownMissing(names: readonly string[]): boolean {
    return names.every(name => this.#loadingSinceMs === null && this.#lookedUpNames.has(name));
  }

  /**
   * Closes the cache's connection and suspends polling, so that the connection does not block dropping, renaming or
   * copying the database. The next statement in the database resumes polling.
   */
  disconnect(): void {
    this.#isPollingSuspended = true;
    this.#connection?.destroy(new Error('nobody may be connected to the database'));
    this.#interruptSleep?.();
  }

  /** Drops the connection if its server has left the topology, since that server may never respond. */
  onTopology(): void {
    const { host, port } = this.#connection?.address ?? {};
    if (!this.#options.servers().some(server => server.host === host && server.port === port))
      this.#connection?.destroy(SERVER_REMOVED_ERROR);
  }

  /** True if a reload may finish within `ms`, judging by the duration of the previous reload. */
  mayFinishLoadingWithin(ms: number): boolean {
    const now = performance.now();
    return (this.#loadingSinceMs ?? now) + this.#lastLoadDurationMs - now <= MAX_RELOAD_SPEEDUP * ms;
  }

  /** Resolves when a poll has brought the snapshot up to date, when a poll fails, or after `timeoutMs`. */
  waitForLoad(timeoutMs: number): Promise<void> {
    // A stopped cache never loads again. Wait for the timeout anyway, so that a caller that retries in a loop does not
    // starve the event loop.
    if (this.#stopped) return new Promise(resolve => void setTimeout(resolve, timeoutMs).unref());
    return new Promise(resolve => {
      const done = (): void => {
        clearTimeout(timer);
        this.#loadWaiters.delete(done);
        resolve();
      };
      const timer = setTimeout(done, timeoutMs);
      this.#loadWaiters.add(done);
    });
  }

  /** Records a schema change that a client made through the router, in this worker thread or another. */
  invalidate(): void {
    this.#invalidations += 1;
    this.#interruptSleep?.();
  }

  stop(): void {
    this.#stopped = true;
    this.#interruptSleep?.();
    this.#connection?.destroy(new Error('nobody asks for the database any more'));
    this.lookup.snapshot = null;
    for (const done of this.#loadWaiters) done();
  }

  async #pollLoop(): Promise<void> {
    this.#isPolling = true;
    for (let idlePolls = 0; idlePolls < MAX_IDLE_POLLS && !this.#isPollingSuspended && !this.#stopped; idlePolls++) {
      if (this.#wasUsedSinceLastPoll) idlePolls = 0;
      this.#wasUsedSinceLastPoll = false;
      let pollDurationMs = 0;
      try {
        pollDurationMs = await this.#poll(await this.#ensureConnection());
      } catch (error) {
        if (this.#connection?.closeReason.error === SERVER_REMOVED_ERROR) continue;
        // The database was dropped, so stop polling. Test suites drop hundreds of databases, and each further attempt
        // to connect would start a process on every server.
        if (error instanceof LoginRefused && error.fields.code === '3D000' && !this.#wasUsedSinceLastPoll)
          this.#isPollingSuspended = true;
        // No server responds, or the role may not read the catalog. Keep the current snapshot; statements with unknown
        // names stay on the primary.
        this.#connection?.destroy(error as Error);
        this.#connection = null;
      }
      const failed = this.#connection === null;
      this.#lastPollFailed = failed;
      if (failed || !this.#isPollUrgent) for (const done of this.#loadWaiters) done();
      if (!this.#stopped) await this.#pause(pollDurationMs, failed);
    }
    this.#connection?.end();
    this.#connection = null;
    this.#isPolling = false;
  }

  async #ensureConnection(): Promise<BackendConnection> {
    const existing = this.#connection;
    if (existing !== null && !existing.isLost && this.#isOnPreferredServer(existing)) return existing;
    existing?.end();
    this.#connection = null;
    const opened = await this.#openFirstAvailableServer();
    if (this.#stopped || this.#isPollingSuspended) {
      opened.end();
      throw new Error('nobody asks for the database any more');
    }
    this.#connection = opened;
    return opened;
  }

  #isOnPreferredServer({ address }: BackendConnection): boolean {
    const first = this.#options.servers()[0];
    return first !== undefined && first.host === address.host && first.port === address.port;
  }

  async #openFirstAvailableServer(): Promise<BackendConnection> {
    let failure: unknown = new Error('there is no server');
    for (const address of this.#options.servers()) {
      try {
        return await this.#options.open(address);
      } catch (error) {
        failure = error;
      }
    }
    throw failure;
  }

  /**
   * Checks the fingerprint and reloads if necessary. Returns the duration of the fingerprint query in milliseconds. The
   * reload is not counted, because only the fingerprint query runs on every poll.
   */
  async #poll(connection: BackendConnection): Promise<number> {
    const timer = setTimeout(
      () => connection.destroy(new Error('the catalogue was not read in time')),
      QUERY_TIMEOUT_MS,
    ).unref();
    try {
      const invalidations = this.#invalidations;
      const beganAtMs = performance.now();
      const requested = [...this.#requestedNames];
      const [row] = await connection.query(CATALOG_FINGERPRINT_QUERY);
      const pollDurationMs = performance.now() - beganAtMs;
      // `#loadingSinceMs` is still set if the last reload was interrupted. That reload must be repeated.
      const mustReload = this.#loadingSinceMs !== null || invalidations !== this.#handledInvalidations;
      if (mustReload || (row?.[0] ?? '') !== this.#fingerprint) await this.#loadOrMarkStale(connection);
      else this.#markLookedUp(requested, beganAtMs);
      this.#handledInvalidations = invalidations;
      this.#needsPoll = false;
      return pollDurationMs;
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * True if the snapshot is stale or names are waiting to be looked up. Statements may then be waiting for the next
   * poll.
   */
  get #isPollUrgent(): boolean {
    return this.isStale || this.#requestedNames.size > 0;
  }

  /**
   * Reloads the snapshot. If the reload fails, marks the old snapshot as stale and rethrows, because the catalog is
   * known to have changed. A poll that fails before it detects a change does not mark the snapshot as stale.
   */
  async #loadOrMarkStale(connection: BackendConnection): Promise<void> {
    try {
      await this.#load(connection);
    } catch (error) {
      this.#needsPoll = true;
      this.#options.onUpdate();
      throw error;
    }
  }

  async #load(connection: BackendConnection): Promise<void> {
    const beganAtMs = performance.now();
    this.#loadingSinceMs = beganAtMs;
    this.#markLookedUp([...this.#requestedNames], beganAtMs);
    const loader = readCatalog(this.#functionSourceCache);
    let step = loader.next();
    while (!step.done) {
      const [row] = await connection.query(step.value);
      step = loader.next(row?.[0] ?? null);
    }
    this.#hasRules = (await connection.query(HAS_RULES_SQL)).length > 0;
    this.#typesDependOnSearchPath =
      (await connection.query(AMBIGUOUS_COLLATIONS_SQL)).length > 0 ||
      (await connection.query(AMBIGUOUS_DOMAINS_SQL)).length > 0;
    this.#fingerprint = step.value.fingerprint;
    this.lookup.snapshot = new CatalogSnapshot(step.value);
    this.#lastLoadAtMs = performance.now();
    this.#lastLoadDurationMs = this.#lastLoadAtMs - beganAtMs;
    this.#loadingSinceMs = null;
    this.#options.onUpdate();
  }

  /**
   * Marks names that were requested before this poll as looked up. After the poll, each is either in the snapshot or
   * known not to exist.
   */
  #markLookedUp(names: readonly string[], nowMs: number): void {
    if (nowMs - this.#lookedUpNamesClearedAtMs > MISSING_NAMES_TTL_MS || this.#lookedUpNames.size > MAX_MISSING_NAMES) {
      this.#lookedUpNames.clear();
      this.#lookedUpNamesClearedAtMs = nowMs;
    }
    for (const name of names) {
      this.#lookedUpNames.add(name);
      this.#requestedNames.delete(name);
    }
  }

  /**
   * Waits until the next poll is due. If statements are waiting, the pause is only as long as the reload backoff
   * requires.
   */
  async #pause(pollDurationMs: number, failed: boolean): Promise<void> {
    if (failed) return await this.#sleep(POLL_INTERVAL_MS, 'uninterruptible');
    if (!this.#isPollUrgent)
      await this.#sleep(Math.max(POLL_INTERVAL_MS, POLL_BACKOFF_FACTOR * pollDurationMs), 'interruptible');
    const backoffMs = this.#lastLoadAtMs + RELOAD_BACKOFF_FACTOR * this.#lastLoadDurationMs - performance.now();
    if (backoffMs > 0) await this.#sleep(backoffMs, 'uninterruptible');
  }

  async #sleep(ms: number, mode: 'uninterruptible' | 'interruptible'): Promise<void> {
    await new Promise<void>(resolve => {
      const timer = setTimeout(resolve, ms).unref();
      if (mode === 'uninterruptible') return;
      this.#interruptSleep = () => {
        clearTimeout(timer);
        resolve();
      };
    });
    this.#interruptSleep = null;
  }
}

const NO_SETTINGS: ReadonlySet<string> = new Set();
