// Holds the per-database state that routing needs: the catalog cache, the SQL classifier and the query text cache.

import { type FunctionOverrides, SqlClassifier, type SqlParser } from '@understudy/core/sql';
import type { RouterOptions } from '../options.ts';
import type { Identity } from '../servers/pool-users.ts';
import { openAsClient, openAsRouter } from '../servers/router-connection.ts';
import type { ServerAddress } from '../servers/dial.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { LoginRefused } from '../servers/server-login.ts';
import { type PreparedCounts, Texts } from '../servers/statements.ts';
import { EvidenceWatch } from './evidence-watch.ts';

/** Maximum number of databases whose state is cached. */
const MAX_DATABASES = 100;
/** Maximum number of prepared transaction names that are remembered. The oldest are evicted first. */
const MAX_REDEFINING = 1_000;

function overridesOf({ functions }: Pick<RouterOptions, 'functions'>): FunctionOverrides {
  return { allow: new Set(functions.allow), deny: new Set(functions.deny) };
}

/** The router's cached state for one database. */
export interface Database {
  readonly classifier: SqlClassifier;
  readonly texts: Texts;
  readonly evidence: EvidenceWatch;
  /** The client that logged in last. Its credentials are used if the router's role may not connect. */
  client: Identity;
}

/** Creates and caches a {@link DatabaseState} for each database that clients use. */
export class Databases {
  readonly #options: RouterOptions;
  readonly #parser: SqlParser;
  readonly #servers: () => readonly ServerAddress[];
  /** Shared with the classifiers, and therefore updated in place. */
  readonly #overrides: FunctionOverrides;
  readonly #known = new Map<string, Database>();
  /** Names of two-phase transactions that changed the schema before they were prepared. These names are cluster-wide. */
  readonly #redefining = new Set<string>();
  #statementId = 0;
  /** Totals for all databases since the router started. */
  readonly prepared: PreparedCounts = { sent: 0, reused: 0 };

  constructor(options: RouterOptions, parser: SqlParser, servers: () => readonly ServerAddress[]) {
    this.#options = options;
    this.#parser = parser;
    this.#servers = servers;
    this.#overrides = overridesOf(options);
  }

  /** Applies changed options. */
  onOptions(): void {
    Object.assign(this.#overrides, overridesOf(this.#options));
    for (const { classifier } of this.#known.values()) classifier.functionsChanged();
  }

  /** Called when the topology has changed. */
  onTopology(): void {
    for (const { evidence } of this.#known.values()) evidence.onTopology();
  }

  /** Returns the state of the database that a client has logged in to. On first use, creates it and starts loading the catalog. */
  of(name: string, client: Identity): Database {
    const known = this.#known.get(name);
    if (known !== undefined) {
      known.client = client;
      return known;
    }
    if (this.#known.size >= MAX_DATABASES) {
      const all = [...this.#known];
      this.#forget((all.find(([, { evidence }]) => !evidence.isInUse) ?? all[0]!)[0]);
    }
    const evidence = new EvidenceWatch({
      servers: this.#servers,
      open: address => this.#open(address, name, database),
      onLearned: () => {
        classifier.functionsChanged();
        texts.redefined();
      },
    });
    const classifier = new SqlClassifier({ parser: this.#parser, facts: evidence.facts, overrides: this.#overrides });
    const texts = new Texts(
      classifier,
      () => ++this.#statementId,
      this.prepared,
      () => evidence.differsByPath || evidence.facts.evidence?.keepsPast === true,
    );
    const database: Database = { classifier, texts, evidence, client };
    this.#known.set(name, database);
    evidence.use([]);
    return database;
  }

  /** Records a schema change. The database's statements run on the primary until its catalog has been reloaded. */
  definitionChanged(name: string): void {
    const database = this.#known.get(name);
    database?.texts.redefined();
    database?.evidence.changed();
  }

  /** Records a PREPARE TRANSACTION. Returns true if other workers need to be notified. */
  notePrepared(name: string, hasRedefined: boolean): boolean {
    if (!hasRedefined) return this.#redefining.delete(name);
    if (this.#redefining.size >= MAX_REDEFINING) this.#redefining.delete(this.#redefining.values().next().value as string);
    this.#redefining.add(name);
    return true;
  }

  /** True if the transaction last prepared under this name changed the schema. */
  hasPreparedDefinitions(name: string): boolean {
    return this.#redefining.has(name);
  }

  /** Closes the catalog connections, because they would block dropping, renaming or copying a database. */
  closeIdle(): void {
    for (const { evidence } of this.#known.values()) evidence.rest();
  }

  stop(): void {
    for (const { evidence } of this.#known.values()) evidence.stop();
    this.#known.clear();
  }

  /** Sessions that still use the evicted state have no catalog, so their statements run on the primary. */
  #forget(name: string): void {
    const database = this.#known.get(name);
    this.#known.delete(name);
    database?.evidence.stop();
    database?.classifier.functionsChanged();
  }

  async #open(address: ServerAddress, name: string, { client }: Database): Promise<ServerConnection> {
    const { router } = this.#options;
    try {
      return await openAsRouter(address, { ...this.#options, router: { ...router, database: name, otherDatabases: [] } });
    } catch (error) {
      // Many databases grant CONNECT only to specific roles, so try the client's role.
      if (!(error instanceof LoginRefused) || error.fields.code === '3D000') throw error;
      return await openAsClient(address, client, name, this.#options);
    }
  }
}
