// Keeps an in-memory copy of one database's catalog up to date. The SQL classifier uses the copy to find out whether a
// statement can write through a function, view or other object.
//
// A loop polls a fingerprint of the catalog, sooner if the router has seen DDL, and reads the parts that have changed.
// The loop stops when the database is no longer used, or is used too little to deserve a scarce connection.

import { hash } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import { getServerKey } from '@understudy/core/routing';
import {
  type CatalogCoverage,
  CatalogGraph,
  CatalogIndex,
  findCoverage,
  isCovered,
  PREPARE_CATALOG_POLLS_SQL,
  READ_CATALOG_ACTIVITY_SQL,
  readCatalogChanges,
  type SchemaChange,
} from '@understudy/sql';
import { type ExtensionFunctions, isKnownLibrary } from '@understudy/sql/extensions';
import type { BackendConnection } from '../backend/connection.ts';
import { FormerServerError } from '../backend/connection-registry.ts';
import { LoginRefused } from '../backend/login.ts';
import type { ServerAddress } from '../backend/socket.ts';
import type { LookupServers } from '../freshness/lookup-servers.ts';
import { NoRoomForCatalog } from '../pool/catalog-connections.ts';
import { DATABASE_OID_SQL } from '../pool/login-defaults.ts';
import { NoCatalogLogin } from './catalog-login.ts';
import { ResultTypeCheck } from './result-type-check.ts';

/** Schema changes that bypass the router are detected within this interval. */
const POLL_INTERVAL_MS = 1_000;
/** Minor changes that no statement needs yet are read when there has been none for this long. */
export const DDL_QUIET_MS = 100;
/**
 * The pause between polls is at least this many times the duration of a poll, which limits the load from a large
 * catalog.
 */
const POLL_BACKOFF_FACTOR = 20;
/** `getReadWaitMs` assumes that a poll can be up to this many times faster than the previous one. */
const MAX_POLL_SPEEDUP = 3;
/** The first poll connects and reads the whole catalog. Reads wait for it until this long after it began. */
const FIRST_POLL_WAIT_MS = 500;
/**
 * When polls have failed for this long, the catalog counts as unreadable. A shorter outage, such as a failover, is not
 * reported.
 */
const MAX_OUTAGE_MS = 3_000;
/** Names that were not found are looked up again after this long. */
const MISSING_NAMES_TTL_MS = 10_000;
const MAX_MISSING_NAMES = 1_000;
/** Polling stops when no client has used the database for this long, or for `idleMs` if that is shorter. */
const MAX_IDLE_MS = 60_000;
/** A database that is in use, but may not poll, still refreshes its stale copy at this interval. */
const MAX_COPY_AGE_MS = 300_000;
/** The time constant of the moving average of statements per second. */
const USE_RATE_WINDOW_MS = 5_000;
/** The limit for each query. Loading a large catalog takes many queries. */
const QUERY_TIMEOUT_MS = 30_000;

/** A wait ends when the copy is up to date, or already with the next poll. */
export type LoadGoal = 'up-to-date' | 'next-poll';

export interface CatalogPollerOptions {
  readonly servers: Pick<LookupServers, 'list' | 'onAvoided' | 'unlessAvoided'>;
  readonly open: (address: ServerAddress) => Promise<BackendConnection>;
  readonly extensionFunctions?: () => ExtensionFunctions | undefined;
  /** Returns true if the database may hold a connection between polls; see `mayPollCatalog`. */
  readonly mayPoll: (isConnected: boolean, statementsPerSecond: number) => boolean;
  /** Returns how long an unused connection stays open. */
  readonly idleMs: () => number;
  /** Called after the copy of the catalog has changed. */
  readonly onUpdate: () => void;
  /** Called with the start of the previous poll (monotonic clock) if new code can leave state on a backend. */
  readonly onNewStatefulCode: (sinceMs: number) => void;
  /** Called with the parts of the catalog that have changed, except after the first poll. */
  readonly onChangedParts?: (parts: ReadonlySet<number>) => void;
  /** Tells the other workers what a poll of the primary has found. */
  readonly announcePoll?: (digest: string) => void;
  /** Called with the cause when the catalog has become unreadable, and with null when it is readable again. */
  readonly onReadability: (failure: Error | null) => void;
}

/**
 * Copies the catalog of one database and detects catalog changes. While clients use the database, the poller holds an
 * internal connection, preferably to the primary.
 */
export class CatalogPoller {
  /** The copy of the catalog, or null if it has not been loaded. Each change replaces the graph. */
  graph: CatalogGraph | null = null;
  /** The transactions whose definitions the copy has. Null until it has been loaded. */
  coverage: CatalogCoverage | null = null;
  /** The transactions that {@link recordDefinitionsBy} has reported, until a poll has followed. */
  readonly #reportedXids = new Set<number>();
  /** True if backends in the database may have preloaded a library of which the router knows nothing. */
  hasUnknownLibrary = false;
  /** A name is never removed, because a backend keeps its libraries when the settings change. */
  readonly #preloadedLibraries = new Set<string>();
  readonly #options: CatalogPollerOptions;
  #index = new CatalogIndex();
  /** A digest of the copy's fingerprint. */
  #digest = '';
  /** When another worker last found the same digest. */
  #confirmedAtMs = Number.NEGATIVE_INFINITY;
  readonly #resultTypes = new ResultTypeCheck();
  /** The result of `READ_CATALOG_ACTIVITY_SQL` on the current connection before the last successful poll. */
  #lastActivity: string | null = null;
  /** Number of schema changes that this router has seen. Starts at 1, so that the first poll loads the catalog. */
  #invalidations = 1;
  /** Number of those schema changes that the copy reflects. */
  #handledInvalidations = 0;
  /** True if the catalog has not been polled recently, or if a detected change could not be loaded. */
  #needsPoll = true;
  /** Names that statements use but the copy lacks. The next poll looks them up. */
  readonly #requestedNames = new Set<string>();
  /** Names that have been looked up recently. If such a name is still not in the copy, no object has that name. */
  readonly #lookedUpNames = new Set<string>();
  #lookedUpNamesClearedAtMs = 0;
  readonly #loadWaiters = new Map<() => void, LoadGoal>();
  #wasUsedSinceLastPoll = true;
  #usedAtMs = 0;
  /** Statements per second, as of `#usedAtMs`. */
  #useRate = 0;
  /** The statements that those two fields do not include yet. They are added before each decision to poll. */
  #newUseCount = 0;
  /** The start of the last successful poll. */
  #polledAtMs = Number.NEGATIVE_INFINITY;
  #connection: BackendConnection | null = null;
  /** The connection that {@link reconnect} has asked to replace. */
  #obsoleteConnection: BackendConnection | null = null;
  /** The major version and the database's OID at the last poll. */
  #identity: string | null = null;
  #isPolling = false;
  #pollingSinceMs = 0;
  /** Number of changes to plain tables that this router has seen, and that no finished poll has covered. */
  #unreadTableChanges = 0;
  /** The same for `stateless` changes. */
  #unreadStatelessChanges = 0;
  /** Runs while the poll for such changes is postponed. */
  #postponement: NodeJS.Timeout | null = null;
  /**
   * True if polling is suspended because of {@link disconnect}, because the database was dropped, or for lack of a
   * login. The next statement in the database resumes polling.
   */
  #isPollingSuspended = false;
  /** When polls began to fail, or null if the last one succeeded. Statements do not wait for a failing poller. */
  #failingSinceMs: number | null = null;
  #isUnreadable = false;
  #lacksConnection = false;
  readonly #changeCounts = new Map<SchemaChange, string | null>();
  #stopped = false;
  /** The duration of the fingerprint query, which every poll of a busy database runs. */
  #scanDurationMs = 0;
  /** The earliest start of the next poll. Polls on demand thereby use at most half of the connection's time. */
  #nextPollAtMs = 0;
  /** The copy has the commits until this time (monotonic clock). A poll of a lagging replica does not advance it. */
  #completeUntilMs = Number.NEGATIVE_INFINITY;
  /** The server of the current poll is known to have the commits until this time. */
  #serverFreshAtMs = Number.NEGATIVE_INFINITY;
  /** The start of the last poll, unless the topology has changed since. A further poll would ask the same server. */
  #attemptedAtMs = Number.NEGATIVE_INFINITY;
  /** Ends the pause between two polls. */
  #interruptSleep: (() => void) | null = null;

  constructor(options: CatalogPollerOptions) {
    this.#options = options;
  }

  /** True if the copy may not match the database's current catalog. */
  get isStale(): boolean {
    return this.#needsPoll || this.#handledInvalidations !== this.#invalidations || this.#unreadStatelessChanges > 0;
  }

  /** True if the copy is too stale even to classify DDL as stateless. */
  get mayLackStatefulCode(): boolean {
    return this.#needsPoll || this.#handledInvalidations !== this.#invalidations;
  }

  /** True if clients use the database, but polls have been failing for a while. The copy is then stale. */
  get isUnreadable(): boolean {
    return this.#isUnreadable && this.#isPolling;
  }

  /** True if the catalog is unreadable, or the poller has no login or has long been waiting for a connection. */
  get isUnavailable(): boolean {
    return this.#stopped || this.#isUnreadable || this.#lacksConnection;
  }

  /**
   * Returns true if the copy has all code with side effects that statements may have run until `atMs` (monotonic
   * clock), as far as the router can know. `missingNames` are their names that the copy lacks. Otherwise asks for a
   * poll.
   */
  hasCodeAsOf(atMs: number, missingNames: readonly string[]): boolean {
    const hasUnreadChange = this.#handledInvalidations !== this.#invalidations || (this.#needsPoll && this.#isPolling);
    if (this.#polledAtMs > atMs || (!hasUnreadChange && this.areKnownMissing(missingNames))) return true;
    if (!this.#isPollingSuspended) this.recordUse(missingNames);
    return false;
  }

  /**
   * Records a result of `CATALOG_CHANGE_COUNT_QUERY`. Returns false if it is the same as after the last such
   * `change`. Otherwise the caller must report the change, so that a report follows each recorded count.
   */
  recordChangeCount(count: string | null, change: SchemaChange): boolean {
    const hasChanged = count === null || count !== this.#changeCounts.get(change);
    this.#changeCounts.set(change, count);
    return hasChanged;
  }

  /** True during a run of minor changes, for all of which one poll is due. */
  get hasPostponedPoll(): boolean {
    return this.#postponement !== null;
  }

  /** True if a statement waits for the copy to be up to date. */
  get isAwaited(): boolean {
    return [...this.#loadWaiters.values()].includes('up-to-date');
  }

  /** True if statements have run in the database recently. */
  get isInUse(): boolean {
    return this.#isPolling;
  }

  /** True if prepared statements cannot be shared; see result-type-check.ts. */
  get typesDependOnSearchPath(): boolean {
    return this.#resultTypes.dependsOnSearchPath || this.#unreadTableChanges > 0;
  }

  /**
   * Records that a statement is about to run in the database, and starts polling if necessary. `unknownNames` are the
   * names in the statement that the copy lacks.
   *
   * Returns true if waiting for the next load may help, because the copy is stale or these names are about to be
   * looked up. Always returns false if the last poll failed.
   */
  recordUse(unknownNames: readonly string[]): boolean {
    this.keepPolling();
    if (this.#postponement !== null && this.isStale) this.endPostponement();
    if (unknownNames.length === 0) return this.isStale && this.#mayLoad;
    const requested = unknownNames.filter(name => !this.#lookedUpNames.has(name));
    for (const name of requested) if (this.#requestedNames.size < MAX_MISSING_NAMES) this.#requestedNames.add(name);
    if (requested.length > 0 && this.#postponement === null) this.#interruptSleep?.();
    this.#startPollingIfWanted();
    return (this.isStale || requested.length > 0) && this.#mayLoad;
  }

  get #mayLoad(): boolean {
    return this.#isPolling && this.#failingSinceMs === null && !this.#stopped;
  }

  #startPollingIfWanted(): void {
    if (this.#isPolling || this.#stopped) return;
    this.#needsPoll = true;
    if (this.#isPollWanted()) void this.#pollLoop();
  }

  /** Even a database that may not poll regularly gets one poll for a known change, or for a caller that waits. */
  #isPollWanted(): boolean {
    const nowMs = performance.now();
    const decay = Math.exp((this.#usedAtMs - nowMs) / USE_RATE_WINDOW_MS);
    const useRate = this.#useRate * decay + (this.#newUseCount * 1_000) / USE_RATE_WINDOW_MS;
    if (this.#newUseCount > 0) [this.#useRate, this.#usedAtMs, this.#newUseCount] = [useRate, nowMs, 0];
    if (this.#isPollingSuspended || this.#stopped) return false;
    if (this.#loadWaiters.size > 0) return true;
    if (nowMs - this.#usedAtMs > Math.max(POLL_INTERVAL_MS, Math.min(MAX_IDLE_MS, this.#options.idleMs())))
      return false;
    return (
      this.#handledInvalidations !== this.#invalidations ||
      this.#unreadTableChanges + this.#unreadStatelessChanges + this.#requestedNames.size > 0 ||
      nowMs - Math.max(this.#polledAtMs, this.#confirmedAtMs) > MAX_COPY_AGE_MS ||
      this.#options.mayPoll(this.#connection?.isLost === false, useRate)
    );
  }

  /** Like {@link recordUse}, for a statement that does not depend on minor changes. */
  keepPolling(): void {
    this.#wasUsedSinceLastPoll = true;
    this.#isPollingSuspended = false;
    this.#newUseCount += 1;
    if (!this.#isPolling) this.#startPollingIfWanted();
  }

  /**
   * Returns true if all the names have been looked up recently. The caller passes names
   * that the copy lacks, so true means that they are temporary tables or typos.
   */
  areKnownMissing(names: readonly string[]): boolean {
    return names.every(name => this.#lookedUpNames.has(name));
  }

  /**
   * Returns true if the copy has every schema change that a primary had committed at `atMs` (monotonic clock), also
   * those that bypassed the router. Otherwise brings the next poll forward, if that can help.
   */
  confirmChangesUntil(atMs: number): boolean {
    if (this.#completeUntilMs > atMs) return true;
    this.recordUse([]);
    if (this.#attemptedAtMs <= atMs) this.#interruptSleep?.();
    return false;
  }

  /**
   * Closes the poller's connection and suspends polling, so that the connection does not block dropping, renaming or
   * copying the database. The next statement in the database resumes polling.
   */
  disconnect(): void {
    this.#isPollingSuspended = true;
    this.#connection?.destroy(new Error('nobody may be connected to the database'));
    this.#interruptSleep?.();
  }

  /** Brings the next poll forward, and has it replace the connection. A running poll is not disturbed. */
  reconnect(): void {
    this.#obsoleteConnection = this.#connection;
    this.#interruptSleep?.();
  }

  /** A poll that has failed may succeed on the new servers. */
  onTopology(): void {
    this.#attemptedAtMs = Number.NEGATIVE_INFINITY;
  }

  /**
   * Returns how long a read should wait for the copy, which is normally `freshWaitMs`. Returns 0 if the poll is
   * unlikely to finish by then, judging by the duration of the previous one.
   */
  getReadWaitMs(freshWaitMs: number): number {
    const firstPollLeftMs = this.#pollingSinceMs + FIRST_POLL_WAIT_MS - performance.now();
    const waitMs = this.#needsPoll && freshWaitMs > 0 ? Math.max(freshWaitMs, firstPollLeftMs) : freshWaitMs;
    return this.#scanDurationMs <= MAX_POLL_SPEEDUP * waitMs ? waitMs : 0;
  }

  /** Resolves when a poll has reached the goal, when a poll fails, or after `timeoutMs`. */
  waitForLoad(timeoutMs: number, goal: LoadGoal = 'up-to-date'): Promise<void> {
    // A stopped poller never loads again. Wait for the timeout anyway, so that a caller that retries in a loop does not
    // starve the event loop.
    if (this.#stopped) return new Promise(resolve => void setTimeout(resolve, timeoutMs).unref());
    return new Promise(resolve => {
      const done = (): void => {
        clearTimeout(timer);
        this.#loadWaiters.delete(done);
        resolve();
      };
      const timer = setTimeout(done, timeoutMs);
      this.#loadWaiters.set(done, goal);
      if (goal === 'up-to-date') this.endPostponement();
      this.#startPollingIfWanted();
    });
  }

  /**
   * Records what another worker's poll has found. While that matches the copy, this worker leaves the periodic polls to
   * the other one, so that their cost does not grow with the number of workers.
   */
  onPeerPoll(digest: string): void {
    if (digest !== this.#digest && Number.isFinite(this.#confirmedAtMs)) this.#interruptSleep?.();
    this.#confirmedAtMs = digest === this.#digest ? performance.now() : Number.NEGATIVE_INFINITY;
  }

  /** Records a schema change that a client made through the router, in this worker thread or another. */
  invalidate(): void {
    this.#invalidations += 1;
    this.#interruptSleep?.();
  }

  /** Records that a backend has shown definitions by these committed transactions. */
  recordDefinitionsBy(xids: readonly number[]): void {
    const { size } = this.#reportedXids;
    for (const xid of xids) if (this.coverage === null || !isCovered(this.coverage, xid)) this.#reportedXids.add(xid);
    if (this.#reportedXids.size > size) this.invalidate();
  }

  /**
   * Like {@link invalidate}, but the change is read only when a statement waits for it, when the run of DDL has ended,
   * or with the next periodic poll.
   */
  recordMinorChange(change: Exclude<SchemaChange, 'any'>): void {
    if (change === 'plain-tables') this.#unreadTableChanges += 1;
    else this.#unreadStatelessChanges += 1;
    this.#lookedUpNames.clear();
    (this.#postponement ??= setTimeout(() => this.endPostponement(), DDL_QUIET_MS).unref()).refresh();
  }

  /** Reads the minor changes now, if there are any. */
  endPostponement(): void {
    if (this.#postponement === null) return;
    clearTimeout(this.#postponement);
    this.#postponement = null;
    this.#interruptSleep?.();
  }

  stop(): void {
    this.#stopped = true;
    this.#interruptSleep?.();
    this.#connection?.destroy(new Error('nobody asks for the database any more'));
    this.#invalidations += 1;
    this.graph = null;
    this.#index = new CatalogIndex();
    this.#options.onUpdate();
    for (const [done] of this.#loadWaiters) done();
  }

  async #pollLoop(): Promise<void> {
    this.#isPolling = true;
    this.#pollingSinceMs = performance.now();
    do {
      this.#wasUsedSinceLastPoll = false;
      this.#attemptedAtMs = performance.now();
      this.endPostponement();
      try {
        const connection = await this.#ensureConnection();
        await this.#poll(connection);
        this.#onPollSucceeded();
        if (!this.#isPollUrgent)
          await this.#withTimeout(connection, this.#resultTypes.runIfDue(connection, this.#index));
      } catch (error) {
        if (this.#connection?.closeReason.error instanceof FormerServerError) continue;
        this.#onPollFailed(error as Error);
      }
      if (!this.#isPollWanted()) this.#closeConnection();
      if (!this.#stopped) await this.#pause();
    } while (this.#isPollWanted());
    this.#closeConnection();
    this.#isPolling = false;
  }

  #closeConnection(): void {
    this.#connection?.end();
    this.#connection = null;
  }

  #onPollSucceeded(): void {
    this.#failingSinceMs = null;
    if (this.#isUnreadable) this.#options.onReadability(null);
    this.#isUnreadable = false;
    for (const [done, goal] of this.#loadWaiters) if (goal === 'next-poll' || !this.#isPollUrgent) done();
  }

  /** No server responds, or the role may not read the catalog. */
  #onPollFailed(error: Error): void {
    this.#connection?.destroy(error);
    this.#connection = null;
    for (const [done] of this.#loadWaiters) done();
    const now = performance.now();
    this.#failingSinceMs ??= now;
    // The database was dropped, so stop polling. Test suites drop hundreds of databases, and each further attempt to
    // connect would start a process on every server.
    const isDropped = error instanceof LoginRefused && error.fields.code === '3D000';
    // A database whose clients have all left or been locked out is not in use either, so it raises no alarm.
    const lacksLogin = error instanceof NoCatalogLogin;
    if (lacksLogin) this.#needsPoll = this.#lacksConnection = true;
    const isAbandoned = isDropped || lacksLogin;
    if (isAbandoned && !this.#wasUsedSinceLastPoll) this.#isPollingSuspended = true;
    if (isAbandoned || this.#isPollingSuspended || this.#stopped) this.#failingSinceMs = now;
    if (this.#isUnreadable || now - this.#failingSinceMs < MAX_OUTAGE_MS) return;
    this.#isUnreadable = true;
    this.#needsPoll = true;
    this.#options.onReadability(error);
  }

  async #ensureConnection(): Promise<BackendConnection> {
    if (this.#connection?.isLost || this.#connection === this.#obsoleteConnection) this.#closeConnection();
    this.#obsoleteConnection = null;
    // On a full server, the wait for a connection can be long.
    const outage = setTimeout(() => (this.#needsPoll = this.#lacksConnection = true), MAX_OUTAGE_MS).unref();
    const opened = await this.#connectToFirstAvailableServer().finally(() => clearTimeout(outage));
    this.#lacksConnection = false;
    if (opened === this.#connection) return opened;
    if (this.#stopped || this.#isPollingSuspended) {
      opened.end();
      throw new Error('nobody asks for the database any more');
    }
    this.#connection = opened;
    // In another database of the same name, and after pg_upgrade, the copy's OIDs mean other objects.
    const major = Number.parseInt(opened.parameters.get('server_version') ?? '0', 10);
    const identity = `${major} ${await this.#queryValue(opened, `SELECT ${DATABASE_OID_SQL}`)}`;
    if (identity !== (this.#identity ?? identity)) {
      this.#index = new CatalogIndex();
      this.#invalidations += 1;
    }
    this.#identity = identity;
    this.#lastActivity = null;
    await this.#queryValue(opened, PREPARE_CATALOG_POLLS_SQL);
    return opened;
  }

  /** Returns the current connection if it leads to that server. */
  async #connectToFirstAvailableServer(): Promise<BackendConnection> {
    const { servers, open } = this.#options;
    let failure: unknown = new Error('there is no server');
    const listedAtMs = performance.now();
    for await (const { server, isFresh } of servers.list()) {
      this.#serverFreshAtMs = isFresh ? listedAtMs : Number.NEGATIVE_INFINITY;
      const existing = this.#connection;
      if (existing?.isLost === false && getServerKey(existing.address) === getServerKey(server)) return existing;
      this.#closeConnection();
      const opening = open(server);
      try {
        return await servers.unlessAvoided(server, opening);
      } catch (error) {
        opening.then(
          connection => connection.end(),
          () => undefined,
        );
        // A replica's catalog may be behind, so it is no substitute for that of a primary that works.
        if (error instanceof NoRoomForCatalog || error instanceof NoCatalogLogin) throw error;
        failure = error;
      }
    }
    throw failure;
  }

  async #poll(connection: BackendConnection): Promise<void> {
    const [invalidations, tableChanges] = [this.#invalidations, this.#unreadTableChanges];
    const statelessChanges = this.#unreadStatelessChanges;
    const beganAtMs = performance.now();
    const requested = [...this.#requestedNames];
    const reportedXids = [...this.#reportedXids];
    const activity = await this.#queryValue(connection, READ_CATALOG_ACTIVITY_SQL);
    const snapshot =
      activity?.split(' ')[0] ?? (await this.#queryValue(connection, 'SELECT pg_catalog.pg_current_snapshot()'));
    const hasChanged = (activity === null || activity !== this.#lastActivity) && (await this.#readChanges(connection));
    // The fingerprint does not cover the types of columns, so any DDL counts here.
    this.#resultTypes.isOutdated ||=
      hasChanged || tableChanges + statelessChanges > 0 || invalidations !== this.#handledInvalidations;
    await this.#withTimeout(connection, this.#resultTypes.runIfQuick(connection, this.#index));
    this.#lastActivity = activity;
    this.coverage = findCoverage(snapshot!, [...(this.coverage?.laterXids ?? []), ...reportedXids]);
    for (const xid of reportedXids) this.#reportedXids.delete(xid);
    this.#polledAtMs = beganAtMs;
    this.#completeUntilMs = activity !== null ? beganAtMs : Math.max(this.#completeUntilMs, this.#serverFreshAtMs);
    if (activity !== null) this.#options.announcePoll?.(this.#digest);
    this.#unreadTableChanges -= tableChanges;
    this.#unreadStatelessChanges -= statelessChanges;
    this.#markLookedUp(requested, beganAtMs);
    this.#handledInvalidations = invalidations;
    this.#needsPoll = false;
  }

  /** Applies the changes to the catalog, all at once. Returns false if there were none. */
  async #readChanges(connection: BackendConnection): Promise<boolean> {
    const beganAtMs = performance.now();
    let hasSeenChange = false;
    let changedIds: readonly string[];
    const unloggedCount = this.#index.unloggedTables.size;
    let changedParts: ReadonlySet<number> | null = null;
    const reader = readCatalogChanges(this.#index, hasChanged => {
      this.#scanDurationMs = performance.now() - beganAtMs;
      this.#nextPollAtMs = performance.now() + this.#scanDurationMs;
      hasSeenChange = hasChanged;
    });
    try {
      let step = reader.next();
      while (!step.done) step = reader.next(await this.#queryValue(connection, step.value));
      if (step.value === null || this.#stopped) return false;
      if (this.#index.fingerprint.size > 0) changedParts = step.value.changedParts;
      changedIds = this.#index.apply(step.value);
      const parts = [...step.value.fingerprint].map(part => JSON.stringify(part));
      this.#digest = hash('sha256', parts.sort().join());
    } catch (error) {
      // The copy is known to be outdated.
      this.#needsPoll ||= hasSeenChange;
      throw error;
    }
    this.renewGraph(this.#index);
    if (changedParts !== null) this.#options.onChangedParts?.(changedParts);
    // A statement may have run that code before the router heard of the change, and then no audit followed it.
    if (changedIds.some(id => this.graph?.mayLeaveState(id))) this.#options.onNewStatefulCode(this.#completeUntilMs);
    // pgtt lists its templates of temporary tables at login. An older backend would write into the shared template.
    const { unloggedTables } = this.#index;
    if (
      this.hasUnknownLibrary &&
      (unloggedTables.size < unloggedCount || changedIds.some(id => unloggedTables.has(id)))
    )
      this.#options.onNewStatefulCode(Number.NEGATIVE_INFINITY);
    return true;
  }

  /** Records the names of libraries that backends in the database preload. */
  recordPreloadedLibraries(names: readonly string[]): void {
    const added = names.filter(name => !this.#preloadedLibraries.has(name) && !isKnownLibrary(name));
    for (const name of added) this.#preloadedLibraries.add(name);
    if (added.length > 0) this.renewGraph();
  }

  /** Discards all conclusions from the catalog. Call this also when `extensionFunctions` has changed. */
  renewGraph(index: CatalogIndex | undefined = this.graph?.index): void {
    const additions = this.#options.extensionFunctions?.();
    const unknownLibraries = [...this.#preloadedLibraries].filter(name => !isKnownLibrary(name, additions));
    this.hasUnknownLibrary = unknownLibraries.length > 0;
    if (index !== undefined) this.graph = new CatalogGraph(index, additions, unknownLibraries);
    this.#options.onUpdate();
  }

  async #queryValue(connection: BackendConnection, sql: string): Promise<string | null> {
    return (await this.#withTimeout(connection, connection.query(sql)))[0]?.[0] ?? null;
  }

  #withTimeout<T>(connection: BackendConnection, work: Promise<T>): Promise<T> {
    const onTimeout = (): void => connection.destroy(new Error(`a query took more than ${QUERY_TIMEOUT_MS / 1000} s`));
    const timer = setTimeout(onTimeout, QUERY_TIMEOUT_MS).unref();
    const stopWatching = this.#options.servers.onAvoided(connection.address, cause => connection.destroy(cause));
    return work.finally(() => {
      clearTimeout(timer);
      stopWatching();
    });
  }

  /**
   * True if the copy is stale or names are waiting to be looked up. Statements may then be waiting for the next
   * poll.
   */
  get #isPollUrgent(): boolean {
    return this.isStale || this.#requestedNames.size > 0;
  }

  /**
   * Marks names that were requested before this poll as looked up. After the poll, each is either in the copy or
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

  /** Waits until the next poll is due, which is sooner if statements are waiting. */
  async #pause(): Promise<void> {
    if (this.#failingSinceMs !== null) return void (await this.#sleep(POLL_INTERVAL_MS, 'uninterruptible'));
    const isPostponed = this.#postponement !== null && !this.mayLackStatefulCode && !this.isAwaited;
    if (isPostponed || (!this.#isPollUrgent && this.#unreadTableChanges === 0)) await this.#awaitPeriodicPoll();
    const backoffMs = this.#nextPollAtMs - performance.now();
    if (backoffMs > 0) await this.#sleep(backoffMs, 'uninterruptible');
  }

  async #awaitPeriodicPoll(): Promise<void> {
    const intervalMs = Math.max(POLL_INTERVAL_MS, POLL_BACKOFF_FACTOR * this.#scanDurationMs);
    // The margins differ, so that only one worker takes over from another that stops polling.
    const peerTimeoutMs = intervalMs * (1.1 + Math.random() / 4);
    for (let leftMs = intervalMs; leftMs > 0; leftMs = this.#confirmedAtMs + peerTimeoutMs - performance.now())
      if (!(await this.#sleep(leftMs, 'interruptible')) || this.#resultTypes.isOutdated || !this.#isPollWanted())
        return;
  }

  /** Returns false if the sleep was interrupted. */
  async #sleep(ms: number, mode: 'uninterruptible' | 'interruptible'): Promise<boolean> {
    const isComplete = await new Promise<boolean>(resolve => {
      const timer = setTimeout(resolve, ms, true).unref();
      if (mode === 'uninterruptible') return;
      this.#interruptSleep = () => {
        clearTimeout(timer);
        resolve(false);
      };
    });
    this.#interruptSleep = null;
    return isComplete;
  }
}
