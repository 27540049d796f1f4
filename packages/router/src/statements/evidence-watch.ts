// Keeps a snapshot of one database's catalog up to date. The SQL classifier uses it to find out whether a statement can write through a function, view or other object.
//
// A loop polls a cheap fingerprint of the catalog, and reloads the snapshot when the fingerprint changes or the router has seen DDL. The loop stops when the database is no longer used.

import { performance } from 'node:perf_hooks';
import { ASK_FINGERPRINT, DatabaseEvidence, LearnedFacts, readCatalog, type SourceCache } from '@understudy/core/sql';
import type { ServerAddress } from '../servers/dial.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { LoginRefused } from '../servers/server-login.ts';

/** Schema changes that bypass the router are detected within this interval. */
const LOOK_INTERVAL_MS = 1_000;
/** The pause between polls is at least this many times the duration of a poll, which limits the load from a large catalog. */
const LOOK_SHARE = 20;
/** The pause between reloads is at least this many times the duration of the last reload. */
const READ_SHARE = 1;
/** The next reload is optimistically assumed to be up to this many times faster than the last. */
const HOPE = 3;
/** Names that were not found are looked up again after this long. */
const FORGET_MISSING_MS = 10_000;
const MAX_MISSING = 1_000;
/** Polling stops when no client has used the database for this many polls. */
const IDLE_LOOKS = 60;
/** Long enough for a catalog of any size. */
const ANSWER_TIMEOUT_MS = 30_000;

const SERVER_GONE = new Error('the server is no longer part of the cluster');

/** Finds user-defined rules other than the SELECT rules of views. */
const ASK_RULES =
  "SELECT 1 FROM pg_catalog.pg_rewrite WHERE ev_type OPERATOR(pg_catalog.<>) '1' AND oid OPERATOR(pg_catalog.>=) 16384 LIMIT 1";

/** Finds collations with the same name in several schemas, and same-named relations whose columns differ in collation. Most columns have no collation or the default one (OID 100), and need not be compared. */
const ASK_COLLATIONS = `WITH columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid, attcollation FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND attcollation <> 0 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM pg_collation WHERE oid >= 16384 GROUP BY collname HAVING count(DISTINCT collnamespace) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT * FROM columns WHERE attcollation <> 100) own JOIN columns other USING (relname, attname, atttypid)
  WHERE own.attcollation <> other.attcollation LIMIT 1`;

/** The same check for domains, which a RowDescription reports as their base type. Finds columns that have a different domain in each schema, and domain names (possible result types of casts and functions) that exist in several schemas. A different base type would show in the description. */
const ASK_DOMAINS = `WITH domains AS MATERIALIZED (SELECT oid, typname, typbasetype FROM pg_type WHERE oid >= 16384 AND typtype = 'd' AND NOT pg_is_other_temp_schema(typnamespace)),
  columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM domains GROUP BY typname HAVING count(*) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT columns.*, typbasetype FROM columns JOIN domains ON domains.oid = atttypid) own JOIN columns other USING (relname, attname)
  WHERE own.atttypid <> other.atttypid
    AND (other.atttypid = own.typbasetype OR other.atttypid IN (SELECT oid FROM domains) OR own.typbasetype IN (SELECT oid FROM pg_type WHERE typtype = 'd'))
  LIMIT 1`;

export interface EvidenceWatchOptions {
  /** Returns the servers that can be queried, the primary first. */
  readonly servers: () => readonly ServerAddress[];
  readonly open: (address: ServerAddress) => Promise<ServerConnection>;
  /** Called when the snapshot or its validity has changed. */
  readonly onLearned: () => void;
}

/** Caches the catalog of one database and detects changes to it. Holds an internal connection to the primary while clients use the database. */
export class EvidenceWatch {
  readonly facts: LearnedFacts = new LearnedFacts();
  readonly #options: EvidenceWatchOptions;
  readonly #sources: SourceCache = new Map();
  #fingerprint: string | null = null;
  #hasRules = true;
  #differsByPath = false;
  /** Number of schema changes that this router has seen, and how many of them the snapshot reflects. */
  #changes = 1;
  #seenChanges = 0;
  /** True if the catalog has not been polled recently, or if a detected change could not be loaded. */
  #isStale = true;
  /** Unknown names that statements use, to be resolved by the next poll. */
  readonly #wanted = new Set<string>();
  /** Names that were looked up and do not exist in the catalog. */
  readonly #missing = new Set<string>();
  #missingSinceMs = 0;
  readonly #waiting = new Set<() => void>();
  #used = true;
  #connection: ServerConnection | null = null;
  #running = false;
  /** True if the connection was closed on request. The next statement reopens it. */
  #resting = false;
  /** True if the last poll failed. Statements then do not wait for the next one. */
  #failing = false;
  #stopped = false;
  #lastReadAtMs = Number.NEGATIVE_INFINITY;
  #lastReadTookMs = 0;
  #readingSinceMs: number | null = null;
  /** Ends the pause between two polls. */
  #wake: (() => void) | null = null;

  constructor(options: EvidenceWatchOptions) {
    this.#options = options;
  }

  /** True if the snapshot may not match the database's current catalog. */
  get isInDoubt(): boolean {
    return this.#isStale || this.#seenChanges !== this.#changes;
  }

  /** True if statements have run in the database recently. */
  get isInUse(): boolean {
    return this.#running;
  }

  /** True if a rule may rewrite a DML statement into several statements, each with its own result. */
  get mayHaveRules(): boolean {
    return this.isInDoubt || this.#hasRules;
  }

  /** True if a text's result columns can have other collations or domains under another search path. A description does not show this, but the server would refuse to execute the prepared statement. */
  get differsByPath(): boolean {
    return this.#differsByPath;
  }

  /** Names of the custom settings that the database's functions set. */
  get settings(): ReadonlySet<string> {
    return this.facts.evidence?.settings ?? NO_SETTINGS;
  }

  /** Call this before running a statement, with the names in it that the snapshot lacks. Returns true if a poll is running or about to start, so that waiting for it may help. */
  use(unknownNames: readonly string[]): boolean {
    this.#used = true;
    this.#resting = false;
    if (!this.#running && !this.#stopped) {
      this.#isStale = true;
      void this.#run();
    }
    if (unknownNames.length === 0) return this.isInDoubt && !this.#failing;
    const wanted = unknownNames.filter(name => !this.#missing.has(name));
    for (const name of wanted) if (this.#wanted.size < MAX_MISSING) this.#wanted.add(name);
    if (wanted.length > 0) this.#wake?.();
    return (this.isInDoubt || wanted.length > 0) && !this.#failing;
  }

  /** True if all these names were looked up and do not exist. They are temporary tables or mistakes. */
  lacks(names: readonly string[]): boolean {
    return names.every(name => this.#readingSinceMs === null && this.#missing.has(name));
  }

  /** Closes the connection to the database until the next statement runs in it. */
  rest(): void {
    this.#resting = true;
    this.#connection?.destroy(new Error('nobody may be connected to the database'));
    this.#wake?.();
  }

  /** Drops the connection if its server has left the topology, since it may never respond. */
  onTopology(): void {
    const { host, port } = this.#connection?.address ?? {};
    if (!this.#options.servers().some(server => server.host === host && server.port === port)) this.#connection?.destroy(SERVER_GONE);
  }

  /** True if a reload may finish within `ms`, judging by the duration of the last one. */
  isDueWithin(ms: number): boolean {
    const now = performance.now();
    return (this.#readingSinceMs ?? now) + this.#lastReadTookMs - now <= HOPE * ms;
  }

  /** Resolves when the catalog has been loaded, when loading fails, or after `timeoutMs`. */
  learned(atMostMs: number): Promise<void> {
    // Use a real timer, so that a caller that retries in a loop does not starve the event loop.
    if (this.#stopped) return new Promise(resolve => void setTimeout(resolve, atMostMs).unref());
    return new Promise(resolve => {
      const done = (): void => {
        clearTimeout(timer);
        this.#waiting.delete(done);
        resolve();
      };
      const timer = setTimeout(done, atMostMs);
      this.#waiting.add(done);
    });
  }

  /** Records a schema change made through this router or another worker. */
  changed(): void {
    this.#changes += 1;
    this.#wake?.();
  }

  stop(): void {
    this.#stopped = true;
    this.#wake?.();
    this.#connection?.destroy(new Error('nobody asks for the database any more'));
    this.facts.evidence = null;
    for (const done of this.#waiting) done();
  }

  async #run(): Promise<void> {
    this.#running = true;
    for (let idleLooks = 0; idleLooks < IDLE_LOOKS && !this.#resting && !this.#stopped; idleLooks++) {
      if (this.#used) idleLooks = 0;
      this.#used = false;
      let lookTookMs = 0;
      try {
        lookTookMs = await this.#look(await this.#connect());
      } catch (error) {
        if (this.#connection?.ending.why === SERVER_GONE) continue;
        // The database was dropped. Stop polling: test suites drop hundreds of databases, and each attempt would start a process on every server.
        if (error instanceof LoginRefused && error.fields.code === '3D000' && !this.#used) this.#resting = true;
        // No server responds, or the role may not read the catalog. Keep the current snapshot; statements with unknown names stay on the primary.
        this.#connection?.destroy(error as Error);
        this.#connection = null;
      }
      const failed = this.#connection === null;
      this.#failing = failed;
      if (failed || !this.#isWanted) for (const done of this.#waiting) done();
      if (!this.#stopped) await this.#pause(lookTookMs, failed);
    }
    this.#connection?.end();
    this.#connection = null;
    this.#running = false;
  }

  async #connect(): Promise<ServerConnection> {
    const kept = this.#connection;
    if (kept !== null && !kept.lost && this.#isFirst(kept)) return kept;
    kept?.end();
    this.#connection = null;
    const made = await this.#open();
    if (this.#stopped || this.#resting) {
      made.end();
      throw new Error('nobody asks for the database any more');
    }
    this.#connection = made;
    return made;
  }

  #isFirst({ address }: ServerConnection): boolean {
    const first = this.#options.servers()[0];
    return first !== undefined && first.host === address.host && first.port === address.port;
  }

  async #open(): Promise<ServerConnection> {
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

  /** Checks the fingerprint and reloads if necessary. Returns the duration of the fingerprint query alone, in milliseconds, because only that query is repeated regularly. */
  async #look(connection: ServerConnection): Promise<number> {
    const timer = setTimeout(() => connection.destroy(new Error('the catalogue was not read in time')), ANSWER_TIMEOUT_MS).unref();
    try {
      const changes = this.#changes;
      const beganAtMs = performance.now();
      const wanted = [...this.#wanted];
      const [row] = await connection.ask(ASK_FINGERPRINT);
      const tookMs = performance.now() - beganAtMs;
      // An interrupted reload is started again.
      const isDue = this.#readingSinceMs !== null || changes !== this.#seenChanges;
      if (isDue || (row?.[0] ?? '') !== this.#fingerprint) await this.#readOrDoubt(connection);
      else this.#noteMissing(wanted, beganAtMs);
      this.#seenChanges = changes;
      this.#isStale = false;
      return tookMs;
    } finally {
      clearTimeout(timer);
    }
  }

  /** True if statements may be waiting for the catalog to be reloaded. */
  get #isWanted(): boolean {
    return this.isInDoubt || this.#wanted.size > 0;
  }

  /** A snapshot stays valid while no server responds, but not once a change has been detected and the reload has failed. */
  async #readOrDoubt(connection: ServerConnection): Promise<void> {
    try {
      await this.#read(connection);
    } catch (error) {
      this.#isStale = true;
      this.#options.onLearned();
      throw error;
    }
  }

  async #read(connection: ServerConnection): Promise<void> {
    const beganAtMs = performance.now();
    this.#readingSinceMs = beganAtMs;
    this.#noteMissing([...this.#wanted], beganAtMs);
    const reading = readCatalog(this.#sources);
    let step = reading.next();
    while (!step.done) {
      const [row] = await connection.ask(step.value);
      step = reading.next(row?.[0] ?? null);
    }
    this.#hasRules = (await connection.ask(ASK_RULES)).length > 0;
    this.#differsByPath = (await connection.ask(ASK_COLLATIONS)).length > 0 || (await connection.ask(ASK_DOMAINS)).length > 0;
    this.#fingerprint = step.value.fingerprint;
    this.facts.evidence = new DatabaseEvidence(step.value);
    this.#lastReadAtMs = performance.now();
    this.#lastReadTookMs = this.#lastReadAtMs - beganAtMs;
    this.#readingSinceMs = null;
    this.#options.onLearned();
  }

  /** Records names that were requested before this poll. Afterwards they are either in the snapshot or known not to exist. */
  #noteMissing(names: readonly string[], nowMs: number): void {
    if (nowMs - this.#missingSinceMs > FORGET_MISSING_MS || this.#missing.size > MAX_MISSING) {
      this.#missing.clear();
      this.#missingSinceMs = nowMs;
    }
    for (const name of names) {
      this.#missing.add(name);
      this.#wanted.delete(name);
    }
  }

  /** Waits until the next poll is due. If statements are waiting, the pause is only as long as the reload backoff requires. */
  async #pause(tookMs: number, failed: boolean): Promise<void> {
    if (failed) return await this.#sleep(LOOK_INTERVAL_MS, 'undisturbed');
    if (!this.#isWanted) await this.#sleep(Math.max(LOOK_INTERVAL_MS, LOOK_SHARE * tookMs), 'until-wanted');
    const restMs = this.#lastReadAtMs + READ_SHARE * this.#lastReadTookMs - performance.now();
    if (restMs > 0) await this.#sleep(restMs, 'undisturbed');
  }

  async #sleep(ms: number, how: 'undisturbed' | 'until-wanted'): Promise<void> {
    await new Promise<void>(resolve => {
      const timer = setTimeout(resolve, ms).unref();
      if (how === 'undisturbed') return;
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
    this.#wake = null;
  }
}

const NO_SETTINGS: ReadonlySet<string> = new Set();
