// Holds the per-database state that routing needs: the catalog cache, the SQL classifier and the query text cache.

import { type FunctionRoutingOverrides, SqlClassifier, type SqlParser } from '@understudy/core/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { LoginRefused } from '../backend/login.ts';
import { type ParseCacheCounts, QueryTextCache } from '../backend/query-text-cache.ts';
import type { ServerAddress } from '../backend/socket.ts';
import type { RouterOptions } from '../options.ts';
import { connectAsClientRole, connectAsRouterRole } from '../pool/internal-connection.ts';
import type { ClientIdentity } from '../pool/pool-users.ts';
import { CatalogCache } from './catalog-cache.ts';

/** Maximum number of databases whose state is cached. */
const MAX_DATABASES = 100;
/** Maximum size of the set of two-phase transactions that changed the schema. The oldest are evicted first. */
const MAX_PREPARED_TRANSACTIONS_WITH_DDL = 1_000;

function toFunctionOverrides({ functions }: Pick<RouterOptions, 'functions'>): FunctionRoutingOverrides {
  return { allow: new Set(functions.allow), deny: new Set(functions.deny) };
}

/** The router's cached state for one database. */
export interface DatabaseCaches {
  readonly classifier: SqlClassifier;
  readonly queryTexts: QueryTextCache;
  readonly catalog: CatalogCache;
  /**
   * The client that logged in last. The catalog is read with this client's credentials if the router's own role may not
   * connect to the database.
   */
  lastClient: ClientIdentity;
}

/** Creates and keeps the {@link DatabaseCaches} of each database that clients use. */
export class DatabaseRegistry {
  readonly #options: RouterOptions;
  readonly #parser: SqlParser;
  readonly #getServers: () => readonly ServerAddress[];
  /** The functions that the options allow or deny. The classifiers hold this same object, so it is updated in place. */
  readonly #overrides: FunctionRoutingOverrides;
  readonly #databases = new Map<string, DatabaseCaches>();
  /**
   * Names (GIDs) of two-phase transactions that changed the schema before PREPARE TRANSACTION. One set covers all
   * databases, because GIDs are cluster-wide.
   */
  readonly #preparedTransactionsWithDdl = new Set<string>();
  #lastStatementId = 0;
  /**
   * How many Parse messages were sent to a backend or answered from the cache, over all databases since the router
   * started.
   */
  readonly parseCounts: ParseCacheCounts = { sent: 0, reused: 0 };

  constructor(options: RouterOptions, parser: SqlParser, servers: () => readonly ServerAddress[]) {
    this.#options = options;
    this.#parser = parser;
    this.#getServers = servers;
    this.#overrides = toFunctionOverrides(options);
  }

  /**
   * Called when the options have changed. Updates the allowed and denied functions, and discards cached
   * classifications.
   */
  onOptionsChanged(): void {
    Object.assign(this.#overrides, toFunctionOverrides(this.#options));
    for (const { classifier } of this.#databases.values()) classifier.invalidate();
  }

  /** Called when the topology has changed. */
  onTopology(): void {
    for (const { catalog } of this.#databases.values()) catalog.onTopology();
  }

  /**
   * Returns the caches of the database that a client has logged in to, and records that client as `lastClient`. On
   * first use, creates the caches and starts loading the catalog.
   */
  get(name: string, lastClient: ClientIdentity): DatabaseCaches {
    const existing = this.#databases.get(name);
    if (existing !== undefined) {
      existing.lastClient = lastClient;
      return existing;
    }
    if (this.#databases.size >= MAX_DATABASES) {
      const entries = [...this.#databases];
      this.#evict((entries.find(([, { catalog }]) => !catalog.isInUse) ?? entries[0]!)[0]);
    }
    const catalog = new CatalogCache({
      servers: this.#getServers,
      open: address => this.#openCatalogConnection(address, name, database),
      onUpdate: () => {
        classifier.invalidate();
        queryTexts.invalidateStatements();
      },
    });
    const classifier = new SqlClassifier({ parser: this.#parser, facts: catalog.lookup, overrides: this.#overrides });
    const queryTexts = new QueryTextCache(
      classifier,
      () => ++this.#lastStatementId,
      this.parseCounts,
      () => catalog.typesDependOnSearchPath || catalog.lookup.snapshot?.hasSessionDependentPlans === true,
    );
    const database: DatabaseCaches = { classifier, queryTexts, catalog, lastClient };
    this.#databases.set(name, database);
    catalog.recordUse([]);
    return database;
  }

  /** Records a schema change. The database's statements run on the primary until its catalog has been reloaded. */
  onSchemaChange(name: string): void {
    const database = this.#databases.get(name);
    database?.queryTexts.invalidateStatements();
    database?.catalog.invalidate();
  }

  /**
   * Records whether the transaction that was just prepared (PREPARE TRANSACTION) changed the schema. Returns true if
   * the other worker threads must record it too: it changed the schema, or it reuses the GID of a transaction that did.
   */
  recordPreparedTransaction(gid: string, hasDdl: boolean): boolean {
    if (!hasDdl) return this.#preparedTransactionsWithDdl.delete(gid);
    if (this.#preparedTransactionsWithDdl.size >= MAX_PREPARED_TRANSACTIONS_WITH_DDL)
      this.#preparedTransactionsWithDdl.delete(this.#preparedTransactionsWithDdl.values().next().value as string);
    this.#preparedTransactionsWithDdl.add(gid);
    return true;
  }

  /** True if the transaction last prepared under this GID changed the schema. */
  preparedTransactionHasDdl(gid: string): boolean {
    return this.#preparedTransactionsWithDdl.has(gid);
  }

  /** Closes the catalog connections, because they would block dropping, renaming or copying a database. */
  closeCatalogConnections(): void {
    for (const { catalog } of this.#databases.values()) catalog.disconnect();
  }

  stop(): void {
    for (const { catalog } of this.#databases.values()) catalog.stop();
    this.#databases.clear();
  }

  /**
   * Drops a database's caches. Sessions that still use the dropped caches no longer have a cached catalog, so their
   * statements run on the primary.
   */
  #evict(name: string): void {
    const database = this.#databases.get(name);
    this.#databases.delete(name);
    database?.catalog.stop();
    database?.classifier.invalidate();
  }

  async #openCatalogConnection(
    address: ServerAddress,
    name: string,
    { lastClient }: DatabaseCaches,
  ): Promise<BackendConnection> {
    const { router } = this.#options;
    try {
      return await connectAsRouterRole(address, {
        ...this.#options,
        router: { ...router, database: name, otherDatabases: [] },
      });
    } catch (error) {
      // Many databases grant CONNECT only to specific roles, so try the client's role.
      if (!(error instanceof LoginRefused) || error.fields.code === '3D000') throw error;
      return await connectAsClientRole(address, lastClient, name, this.#options);
    }
  }
}
