import { type FunctionOverrides, SqlClassifier, type SqlParser } from '@understudy/core/sql';
import type { RouterOptions } from '../options.ts';
import type { Identity } from '../servers/pool-users.ts';
import { openAsClient, openAsRouter } from '../servers/router-connection.ts';
import type { ServerAddress } from '../servers/dial.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { LoginRefused } from '../servers/server-login.ts';
import { type PreparedCounts, Texts } from '../servers/statements.ts';
import { EvidenceWatch } from './evidence-watch.ts';

/** Databases whose statements are kept classified. */
const MAX_DATABASES = 100;
/** Names of prepared transactions that are kept; the oldest go first. */
const MAX_REDEFINING = 1_000;

function overridesOf({ functions }: Pick<RouterOptions, 'functions'>): FunctionOverrides {
  return { allow: new Set(functions.allow), deny: new Set(functions.deny) };
}

/** What the router knows of one database. */
export interface Database {
  readonly classifier: SqlClassifier;
  readonly texts: Texts;
  readonly evidence: EvidenceWatch;
  /** Who logged in to it last. */
  client: Identity;
}

/** What statements mean, and where they lead, in each database. */
export class Databases {
  readonly #options: RouterOptions;
  readonly #parser: SqlParser;
  readonly #servers: () => readonly ServerAddress[];
  /** The classifiers have it too: it is changed in place. */
  readonly #overrides: FunctionOverrides;
  readonly #known = new Map<string, Database>();
  /** Transactions that were prepared for two phases after they had changed definitions. Their names are of the whole cluster. */
  readonly #redefining = new Set<string>();
  #statementId = 0;
  /** Of all databases since the start. */
  readonly prepared: PreparedCounts = { sent: 0, reused: 0 };

  constructor(options: RouterOptions, parser: SqlParser, servers: () => readonly ServerAddress[]) {
    this.#options = options;
    this.#parser = parser;
    this.#servers = servers;
    this.#overrides = overridesOf(options);
  }

  /** The options have changed. */
  onOptions(): void {
    Object.assign(this.#overrides, overridesOf(this.#options));
    for (const { classifier } of this.#known.values()) classifier.functionsChanged();
  }

  /** The servers are others. */
  onTopology(): void {
    for (const { evidence } of this.#known.values()) evidence.onTopology();
  }

  /** The database that a client has logged in to. Nothing is known of it at first: its catalogue is read at once. */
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

  /** The definition of the database has changed: until it is known anew, its statements run on the primary. */
  definitionChanged(name: string): void {
    const database = this.#known.get(name);
    database?.texts.redefined();
    database?.evidence.changed();
  }

  /** A transaction was prepared under this name. True: that is news. */
  notePrepared(name: string, hasRedefined: boolean): boolean {
    if (!hasRedefined) return this.#redefining.delete(name);
    if (this.#redefining.size >= MAX_REDEFINING) this.#redefining.delete(this.#redefining.values().next().value as string);
    this.#redefining.add(name);
    return true;
  }

  /** The transaction that was last prepared under this name has changed definitions. */
  hasPreparedDefinitions(name: string): boolean {
    return this.#redefining.has(name);
  }

  /** Nobody may be connected to a database that is to be dropped, renamed or copied. */
  closeIdle(): void {
    for (const { evidence } of this.#known.values()) evidence.rest();
  }

  stop(): void {
    for (const { evidence } of this.#known.values()) evidence.stop();
    this.#known.clear();
  }

  /** Sessions that still use it know nothing any more, and so run on the primary. */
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
      // Many databases let in only those whom they know.
      if (!(error instanceof LoginRefused) || error.fields.code === '3D000') throw error;
      return await openAsClient(address, client, name, this.#options);
    }
  }
}
