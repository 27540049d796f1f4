// Holds the state that routing needs for each database: the copy of its catalog and, for each role, the SQL classifier
// and the query text cache. Roles do not share classifications, because a name can refer only to the schemas that a
// role can use.

import {
  EXTENSIONS_PART,
  type FunctionRoutingOverrides,
  type SchemaChange,
  SETTING_OBJECTS_PART,
  SegmentedCache,
  SqlClassifier,
  type SqlParser,
  StatementCache,
} from '@understudy/sql';
import { LRUCache } from 'lru-cache';
import {
  type CachedQueryText,
  invalidateStatements,
  type ParseCacheCounts,
  QueryTextCache,
  type SchemaVersion,
} from '../backend/query-text-cache.ts';
import type { ServerAddress } from '../backend/socket.ts';
import type { LookupServers } from '../freshness/lookup-servers.ts';
import type { RouterOptions } from '../options.ts';
import type { CatalogConnections } from '../pool/catalog-connections.ts';
import type { ClientIdentity } from '../pool/pool-users.ts';
import { CatalogCache } from './catalog-cache.ts';
import { CatalogLogin } from './catalog-login.ts';
import { CatalogPoller } from './catalog-poller.ts';

/** Maximum number of databases whose state is cached. */
const MAX_DATABASES = 1_000;
/** Maximum number of roles per database with caches of their own. Further roles share one set of caches. */
const MAX_ROLES = 64;
/** Maximum size of the set of two-phase transactions that changed the schema. The oldest are evicted first. */
const MAX_PREPARED_TRANSACTIONS_WITH_DDL = 1_000;

function toFunctionOverrides(
  options: Pick<RouterOptions, 'allowFunctions' | 'denyFunctions'>,
): FunctionRoutingOverrides {
  return { allow: new Set(options.allowFunctions), deny: new Set(options.denyFunctions) };
}

const describeFunctionOptions = ({ allowFunctions, denyFunctions, extensionFunctions }: RouterOptions): string =>
  JSON.stringify([allowFunctions, denyFunctions, extensionFunctions]);

/** The router's cached state for one role in one database. */
export interface DatabaseCaches {
  readonly classifier: SqlClassifier;
  readonly queryTexts: QueryTextCache;
  readonly catalog: CatalogCache;
  /** The number of sessions that hold these caches. The caches stay up to date while it is above zero. */
  sessionCount: number;
}

/** Hears of the changes in a database's catalog after which pooled backends differ from new ones. */
export interface CatalogObserver {
  /** See `CatalogPollerOptions.onNewStatefulCode`. */
  onNewStatefulCode(database: string, sinceMs: number): void;
  onExtensionsChanged(database: string): void;
  onSettingObjectsChanged(database: string): void;
}

interface Database {
  readonly poller: CatalogPoller;
  readonly schemaVersion: SchemaVersion;
  /** The key of the shared caches is null. */
  readonly cachesByRole: Map<string | null, DatabaseCaches>;
  readonly login: CatalogLogin;
  /** The OID that the name had at the last login. */
  oid?: string;
}

/** Creates and keeps the {@link DatabaseCaches} of each database that clients use. */
export class DatabaseRegistry {
  readonly #options: RouterOptions;
  readonly #parser: SqlParser;
  readonly #lookupServers: LookupServers;
  readonly #getConnections: (server: ServerAddress) => CatalogConnections;
  readonly #warn: (message: string) => void;
  readonly #announcePoll: (database: string, digest: string) => void;
  readonly #observer: CatalogObserver;
  /** The functions that the options allow or deny. The classifiers hold this same object, so it is updated in place. */
  readonly #overrides: FunctionRoutingOverrides;
  #functionOptions: string;
  readonly #databases = new Map<string, Database>();
  /** All roles and databases share these two. The larger part goes to the one whose misses need the parser. */
  readonly #classifications = new StatementCache(() => 0.6 * this.#options.statementCacheMb * 2 ** 20);
  readonly #texts = new SegmentedCache<CachedQueryText>(() => 0.4 * this.#options.statementCacheMb * 2 ** 20);
  /**
   * Names (GIDs) of two-phase transactions that changed the schema before PREPARE TRANSACTION. One set covers all
   * databases, because GIDs are cluster-wide.
   */
  readonly #preparedTransactionsWithDdl = new LRUCache<string, true>({ max: MAX_PREPARED_TRANSACTIONS_WITH_DDL });
  #lastStatementId = 0;
  /** The libraries that the primary's configuration preloads, or has preloaded. */
  #configuredLibraries: readonly string[] = [];
  /**
   * How many Parse messages were sent to a backend or answered from the cache, over all databases since the router
   * started.
   */
  readonly parseCounts: ParseCacheCounts = { sent: 0, reused: 0 };

  constructor(
    options: RouterOptions,
    parser: SqlParser,
    lookupServers: LookupServers,
    getConnections: (server: ServerAddress) => CatalogConnections,
    warn: (message: string) => void,
    announcePoll: (database: string, digest: string) => void,
    observer: CatalogObserver,
  ) {
    this.#observer = observer;
    this.#announcePoll = announcePoll;
    this.#warn = warn;
    this.#options = options;
    this.#parser = parser;
    this.#lookupServers = lookupServers;
    this.#getConnections = getConnections;
    this.#overrides = toFunctionOverrides(options);
    this.#functionOptions = describeFunctionOptions(options);
  }

  /** Discards the cached classifications if the options about functions have changed. */
  onOptionsChanged(): void {
    const functionOptions = describeFunctionOptions(this.#options);
    if (functionOptions === this.#functionOptions) return;
    this.#functionOptions = functionOptions;
    Object.assign(this.#overrides, toFunctionOverrides(this.#options));
    for (const { poller } of this.#databases.values()) poller.renewGraph();
  }

  /** Called when the topology has changed. */
  onTopology(): void {
    for (const { poller } of this.#databases.values()) poller.onTopology();
  }

  /** Records the names of the libraries that the primary's configuration preloads in all databases. */
  recordConfiguredLibraries(names: readonly string[]): void {
    this.#configuredLibraries = [...new Set([...this.#configuredLibraries, ...names])];
    for (const { poller } of this.#databases.values()) poller.recordPreloadedLibraries(names);
  }

  /** See `CatalogPoller.onPeerPoll`. */
  onPeerPoll(name: string, digest: string): void {
    this.#databases.get(name)?.poller.onPeerPoll(digest);
  }

  /** The number of databases in use whose catalog cannot be read. */
  get unreadableCount(): number {
    return [...this.#databases.values()].filter(({ poller }) => poller.isUnreadable).length;
  }

  /** Returns a role's caches for a database. On first use, creates the caches and starts loading the catalog. */
  get(name: string, user: string): DatabaseCaches {
    const database = this.#databases.get(name) ?? this.#addDatabase(name);
    const { cachesByRole } = database;
    const existing = cachesByRole.get(user);
    if (existing !== undefined) return existing;
    for (const [role, { sessionCount }] of cachesByRole)
      if (cachesByRole.size >= MAX_ROLES && sessionCount === 0 && role !== null) cachesByRole.delete(role);
    if (cachesByRole.size < MAX_ROLES) return this.#addCaches(database, user);
    if (!cachesByRole.has(null))
      this.#warn(
        `More than ${MAX_ROLES} roles are connected to the database ${name}. The statements of further roles are routed as if they could use every schema.`,
      );
    return cachesByRole.get(null) ?? this.#addCaches(database, null);
  }

  /** Call this after {@link get}. See `CatalogLogin.addClient`. */
  addClient(name: string, identity: ClientIdentity): () => void {
    return this.#databases.get(name)!.login.addClient(identity);
  }

  /** Records the OID that a login has found. The catalog of a former database with this name must not serve it. */
  recordOid(name: string, oid: string): void {
    const database = this.#databases.get(name)!;
    if (oid !== (database.oid ?? oid)) this.onSchemaChange(name, 'any');
    database.oid = oid;
  }

  #addDatabase(name: string): Database {
    if (this.#databases.size >= MAX_DATABASES) this.#evictDatabase();
    const login: CatalogLogin = new CatalogLogin(name, this.#options, {
      disconnect: () => poller.disconnect(),
      reconnect: () => poller.reconnect(),
    });
    const poller = new CatalogPoller({
      servers: this.#lookupServers,
      extensionFunctions: () => this.#options.extensionFunctions,
      open: address => this.#getConnections(address).open(() => login.open(address), this.#options.queueTimeoutMs),
      mayPoll: (isConnected, statementsPerSecond) => {
        const [server] = this.#lookupServers.addresses;
        return server === undefined || this.#getConnections(server).mayPoll(isConnected, statementsPerSecond);
      },
      idleMs: () => this.#options.serverIdleMs,
      onUpdate: () => {
        invalidateStatements(database.schemaVersion);
        for (const { catalog, classifier } of database.cachesByRole.values()) {
          catalog.renewSnapshot();
          classifier.invalidate();
        }
      },
      onNewStatefulCode: sinceMs => this.#observer.onNewStatefulCode(name, sinceMs),
      onChangedParts: parts => {
        if (parts.has(EXTENSIONS_PART)) this.#observer.onExtensionsChanged(name);
        if (parts.has(SETTING_OBJECTS_PART)) this.#observer.onSettingObjectsChanged(name);
      },
      announcePoll: digest => this.#announcePoll(name, digest),
      onReadability: failure =>
        this.#warn(
          failure === null
            ? `The catalog of the database ${name} can be read again.`
            : `The catalog of the database ${name} cannot be read, so all its statements run on the primary: ${failure.message}`,
        ),
    });
    const schemaVersion = { changeCount: 0 };
    const database: Database = { poller, schemaVersion, cachesByRole: new Map(), login };
    this.#databases.set(name, database);
    poller.recordPreloadedLibraries(this.#configuredLibraries);
    poller.recordUse([]);
    return database;
  }

  #addCaches({ poller, schemaVersion, cachesByRole }: Database, role: string | null): DatabaseCaches {
    const catalog = new CatalogCache(poller, role);
    const classifier = new SqlClassifier({
      parser: this.#parser,
      facts: catalog.lookup,
      overrides: this.#overrides,
      cache: this.#classifications,
    });
    const queryTexts = new QueryTextCache(
      classifier,
      () => ++this.#lastStatementId,
      this.parseCounts,
      () => poller.typesDependOnSearchPath || catalog.lookup.snapshot?.hasSessionDependentPlans === true,
      schemaVersion,
      this.#texts,
    );
    const caches = { classifier, queryTexts, catalog, sessionCount: 0 };
    cachesByRole.set(role, caches);
    return caches;
  }

  /** Records a schema change. Unless it is `plain-tables`, reads run on the primary until it has been loaded. */
  onSchemaChange(name: string, change: SchemaChange): void {
    const database = this.#databases.get(name);
    if (database === undefined) return;
    invalidateStatements(database.schemaVersion);
    if (change === 'any') database.poller.invalidate();
    else database.poller.recordMinorChange(change);
  }

  /**
   * Records whether the transaction that was just prepared (PREPARE TRANSACTION) changed the schema. Returns true if
   * the other worker threads must record it too: it changed the schema, or it reuses the GID of a transaction that did.
   */
  recordPreparedTransaction(gid: string, hasDdl: boolean): boolean {
    if (!hasDdl) return this.#preparedTransactionsWithDdl.delete(gid);
    this.#preparedTransactionsWithDdl.set(gid, true);
    return true;
  }

  /** True if the transaction last prepared under this GID changed the schema. */
  preparedTransactionHasDdl(gid: string): boolean {
    return this.#preparedTransactionsWithDdl.has(gid);
  }

  /** Closes a database's catalog connection, because it would block dropping, renaming or copying the database. */
  closeCatalogConnection(name: string): void {
    this.#databases.get(name)?.poller.disconnect();
  }

  stop(): void {
    for (const { poller } of this.#databases.values()) poller.stop();
    this.#databases.clear();
  }

  /**
   * Drops the caches of one database, preferably one without sessions. Sessions that still hold the dropped caches no
   * longer have a catalog, so their statements run on the primary.
   */
  #evictDatabase(): void {
    const entries = [...this.#databases];
    const hasSessions = ({ cachesByRole }: Database): boolean =>
      [...cachesByRole.values()].some(({ sessionCount }) => sessionCount > 0);
    const [name, database] =
      entries.find(([, each]) => !hasSessions(each)) ?? entries.find(([, each]) => !each.poller.isInUse) ?? entries[0]!;
    if (hasSessions(database))
      this.#warn(
        `Clients are connected to more than ${MAX_DATABASES} databases. Those now connected to ${name} use only the primary until they reconnect.`,
      );
    this.#databases.delete(name);
    database.poller.stop();
  }
}
