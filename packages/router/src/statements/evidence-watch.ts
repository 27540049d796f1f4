import { performance } from 'node:perf_hooks';
import { ASK_FINGERPRINT, DatabaseEvidence, LearnedFacts, readCatalog, type SourceCache } from '@understudy/core/sql';
import type { ServerAddress } from '../servers/dial.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { LoginRefused } from '../servers/server-login.ts';

/** Definitions that were changed past the router are noticed within this. */
const LOOK_INTERVAL_MS = 1_000;
/** A look whether a large catalogue has changed takes its server no more than one part in so many of its time, */
const LOOK_SHARE = 20;
/** and as long as it took to read it, it is not read again. */
const READ_SHARE = 1;
/** The next reading may take so much less than the last. */
const HOPE = 3;
/** Names that are not there are looked for once more after this. */
const FORGET_MISSING_MS = 10_000;
const MAX_MISSING = 1_000;
/** A database that no client has used for so many looks is left alone. */
const IDLE_LOOKS = 60;
/** A question to a catalogue of any size. */
const ANSWER_TIMEOUT_MS = 30_000;

const SERVER_GONE = new Error('the server is no longer part of the cluster');

/** Rules of users for anything but SELECT, which are views. */
const ASK_RULES =
  "SELECT 1 FROM pg_catalog.pg_rewrite WHERE ev_type OPERATOR(pg_catalog.<>) '1' AND oid OPERATOR(pg_catalog.>=) 16384 LIMIT 1";

/** Collations of one name, or relations of one name with a column that differs in its collation. Most columns have none or the default (OID 100), and need not be compared. */
const ASK_COLLATIONS = `WITH columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid, attcollation FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND attcollation <> 0 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM pg_collation WHERE oid >= 16384 GROUP BY collname HAVING count(DISTINCT collnamespace) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT * FROM columns WHERE attcollation <> 100) own JOIN columns other USING (relname, attname, atttypid)
  WHERE own.attcollation <> other.attcollation LIMIT 1`;

/**
 * The same for domains, of which a description tells only the base type: a column has another one in each schema, or a name that a cast or a function may have for its result means several.
 * A column of another base type shows in the description.
 */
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
  /** Who can be asked, the primary first. */
  readonly servers: () => readonly ServerAddress[];
  readonly open: (address: ServerAddress) => Promise<ServerConnection>;
  /** What is known has changed. */
  readonly onLearned: () => void;
}

/**
 * Knows where the definitions of one database lead, and notices when they change. It has a connection of its own to the primary as long as clients use the
 * database.
 */
export class EvidenceWatch {
  readonly facts: LearnedFacts = new LearnedFacts();
  readonly #options: EvidenceWatchOptions;
  readonly #sources: SourceCache = new Map();
  #fingerprint: string | null = null;
  #hasRules = true;
  #differsByPath = false;
  /** Changes that this router knows of, and how many of them what is known takes into account. */
  #changes = 1;
  #seenChanges = 0;
  /** Nobody has looked for a while, or what was seen to have changed could not be read. */
  #isStale = true;
  /** Names that statements use and nobody knows, until the catalogue has been read. */
  readonly #wanted = new Set<string>();
  /** Names that the catalogue did not have when it was read for them. */
  readonly #missing = new Set<string>();
  #missingSinceMs = 0;
  readonly #waiting = new Set<() => void>();
  #used = true;
  #connection: ServerConnection | null = null;
  #running = false;
  /** The connection is given up until a statement runs. */
  #resting = false;
  /** The last attempt to ask has failed: nobody waits for the next. */
  #failing = false;
  #stopped = false;
  #lastReadAtMs = Number.NEGATIVE_INFINITY;
  #lastReadTookMs = 0;
  #readingSinceMs: number | null = null;
  /** Ends the pause between two looks. */
  #wake: (() => void) | null = null;

  constructor(options: EvidenceWatchOptions) {
    this.#options = options;
  }

  /** The definitions may be others than those that are known. */
  get isInDoubt(): boolean {
    return this.#isStale || this.#seenChanges !== this.#changes;
  }

  /** Statements have run in the database of late. */
  get isInUse(): boolean {
    return this.#running;
  }

  /** A change may be rewritten into several statements, each with an answer. */
  get mayHaveRules(): boolean {
    return this.isInDoubt || this.#hasRules;
  }

  /** A text may have columns of other collations or domains under another search path: no description tells that, but a server refuses to run it. */
  get differsByPath(): boolean {
    return this.#differsByPath;
  }

  /** Settings of an application's own that the database's code sets. */
  get settings(): ReadonlySet<string> {
    return this.facts.evidence?.settings ?? NO_SETTINGS;
  }

  /** A statement is about to run, in which these names are not known. True: the catalogue is being asked, or will be in a moment. */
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

  /** Each of these names was looked for, and is not there: a temporary table, or a mistake. */
  lacks(names: readonly string[]): boolean {
    return names.every(name => this.#readingSinceMs === null && this.#missing.has(name));
  }

  /** Leaves the database, until a statement runs in it. */
  rest(): void {
    this.#resting = true;
    this.#connection?.destroy(new Error('nobody may be connected to the database'));
    this.#wake?.();
  }

  /** A server that is no longer there may never answer what it was asked. */
  onTopology(): void {
    const { host, port } = this.#connection?.address ?? {};
    if (!this.#options.servers().some(server => server.host === host && server.port === port)) this.#connection?.destroy(SERVER_GONE);
  }

  /** Whether the catalogue may be read by then, going by how long it took the last time. */
  isDueWithin(ms: number): boolean {
    const now = performance.now();
    return (this.#readingSinceMs ?? now) + this.#lastReadTookMs - now <= HOPE * ms;
  }

  /** Resolves when the catalogue has been read, or cannot be, or after so long. */
  learned(atMostMs: number): Promise<void> {
    // Who asks again and again must let others come in between.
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

  /** A definition was changed by way of this router or one beside it. */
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
        // It was dropped. Test suites drop hundreds, and each attempt would cost every server a process.
        if (error instanceof LoginRefused && error.fields.code === '3D000' && !this.#used) this.#resting = true;
        // What is known holds, what is not stays with the primary: no server answers, or this role may not read the catalogue.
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

  /** Returns how long it took to see whether anything has changed, in milliseconds: that alone is done again and again. */
  async #look(connection: ServerConnection): Promise<number> {
    const timer = setTimeout(() => connection.destroy(new Error('the catalogue was not read in time')), ANSWER_TIMEOUT_MS).unref();
    try {
      const changes = this.#changes;
      const beganAtMs = performance.now();
      const wanted = [...this.#wanted];
      const [row] = await connection.ask(ASK_FINGERPRINT);
      const tookMs = performance.now() - beganAtMs;
      // A reading that was cut off is made again.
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

  /** Somebody waits for the catalogue to be read. */
  get #isWanted(): boolean {
    return this.isInDoubt || this.#wanted.size > 0;
  }

  /** What is known outlasts a server that does not answer, but not one that has told of a change. */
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

  /** These were wanted before the catalogue was asked: they are known after that, or not there. */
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

  /** Until the next look is due. Whoever waits for the catalogue has it read as soon as its size allows. */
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
