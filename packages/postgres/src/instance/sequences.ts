// Advances the sequences of a newly promoted primary past the values that the old primary may have handed out last.

import { setMaxListeners } from 'node:events';
import { SEQUENCE_REQUEST_LOCK_CLASS, type SequenceAdvanceScope } from '@understudy/core/cluster';
import { WakeSignal } from '@understudy/os';
import {
  type Endpoint,
  getFirstRow,
  openConnection,
  type QueryRow,
  type ReusableConnection,
} from '../client/connection.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';
import { XID_BOUNDARY_SQL } from './promote.ts';

/** Each of these databases takes a walsender, and the replicas need some at the same moment. */
const CONCURRENT_DATABASES = 8;
/** Databases that no router has asked for leave the other connections, and some CPU time, to those that one has. */
const BACKGROUND_DATABASES = 4;
const REQUEST_POLL_MS = 10;
/** A transaction keeps a lock on each of its sequences, and the server's lock table holds only a few thousand. */
const SEQUENCES_PER_TRANSACTION = 100;
/** Bounds the work for one sequence, which any role can define, to a few milliseconds. */
const MAX_CACHE = 1_000_000;
/** The result names only this many of the databases and sequences that were left out. */
const MAX_EXAMPLES = 5;

/**
 * As in sequence.c: one WAL record of a sequence covers its CACHE and this many further values. PostgreSQL hands them
 * out without waiting for that record to be flushed or sent.
 */
const SEQ_LOG_VALS = 32;

/**
 * Leaves out the databases in which applications draw no values: closed templates, the testing API's snapshots, and
 * those whose DROP DATABASE has begun (-2). A change of template1 would show in every later database.
 */
const DATABASES_SQL = `SELECT oid, datname AS name, datallowconn AS is_open FROM pg_database
  WHERE datname NOT IN ('template1', '${AGENT_DATABASE}') AND datconnlimit <> -2
    AND (datallowconn OR NOT (datistemplate OR datname ~ '^understudy_.*snapshot$'))
  ORDER BY oid`;

const REQUESTED_DATABASES_SQL = `SELECT DISTINCT objid AS oid FROM pg_locks
  WHERE locktype = 'advisory' AND classid = ${SEQUENCE_REQUEST_LOCK_CLASS} AND objsubid = 2`;

/** Returns a condition that the sequence cannot reach its end while it is advanced from this value. */
const hasRoomAfter = (value: string): string =>
  `${value} + (2 * seqcache::numeric + ${SEQ_LOG_VALS}) * seqincrement BETWEEN seqmin AND seqmax`;

/**
 * Begins a transaction and returns its ID. The commit waits for the local disk, so that finished work survives a crash.
 * It need not wait for replicas: a failover advances all sequences again, and a clean switchover loses no WAL.
 */
const buildBeginQuery = (lockTimeoutMs: number): string => `BEGIN;
  SET LOCAL synchronous_commit = local; SET LOCAL jit = off; SET LOCAL lock_timeout = ${lockTimeoutMs};
  SELECT pg_current_xact_id() AS xid`;

const LOCKED = 'another transaction has locked it';
const NOT_CALLED = 'it was never called';

/**
 * Lists the next sequences, each with the obstacle that prevents advancing it, if any. A sequence that was never
 * called, or was restarted, shows its position only to nextval.
 */
const buildBatchQuery = (afterOid: string, scope: SequenceAdvanceScope): string => `
  SELECT seqrelid AS oid, seqrelid::regclass AS name, CASE
      WHEN seqrelid IN (SELECT relation FROM pg_locks
        WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
          AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))
        THEN '${LOCKED}'
      WHEN ${scope === 'copied'} AND pg_sequence_last_value(seqrelid) IS NULL THEN '${NOT_CALLED}'
      WHEN seqcache > ${MAX_CACHE} THEN 'its CACHE is above ${MAX_CACHE}'
      WHEN seqcycle THEN NULL
      WHEN NOT (SELECT ${hasRoomAfter('drawn')} FROM coalesce(pg_sequence_last_value(seqrelid),
          CASE WHEN ${hasRoomAfter('seqstart')} THEN nextval(seqrelid) ELSE seqstart END) drawn)
        THEN 'it has too few values left'
    END AS obstacle
  FROM (SELECT * FROM pg_sequence
    WHERE seqrelid > ${afterOid}::oid AND (SELECT relpersistence FROM pg_class WHERE oid = seqrelid) = 'p'
    ORDER BY seqrelid LIMIT ${SEQUENCES_PER_TRANSACTION}) batch
  ORDER BY seqrelid`;

/**
 * Advances the sequences, and commits. The query uses nextval, which unlike setval can never move a sequence backwards
 * while other sessions use it. The call after DISCARD takes a whole CACHE of values, so the number of calls does not
 * grow with the CACHE.
 */
function buildAdvanceQuery(oids: readonly string[]): string {
  const sequences = `unnest('{${oids.join()}}'::oid[]) sequence`;
  return `SELECT count(nextval(sequence)) FROM ${sequences}, generate_series(1, ${SEQ_LOG_VALS});
    DISCARD SEQUENCES;
    SELECT count(nextval(sequence)) FROM ${sequences};
    COMMIT`;
}

export interface AdvancedSequences {
  /** The number of databases and single sequences that could not be advanced. */
  readonly omittedCount: number;
  /** The first of those, each with its reason. */
  readonly omittedExamples: readonly string[];
}

/** Follows the work while it runs. Transaction IDs are xid8 values. */
export interface AdvanceObserver {
  /** Called before the work's first transaction, with the next transaction ID. */
  onStart(nextXid: bigint): void;
  /** Called before each transaction of the work gets its ID. The promise rejects if the ID stays unknown. */
  onTransaction(xid: Promise<bigint>): void;
  /** Called once for each database that a router has asked for, when the work will not touch it any more. */
  onReady(databaseOid: string): void;
  /** Called repeatedly for each database that a router has asked for, until it is ready. */
  onPending(databaseOid: string, name: string): void;
}

interface AdvanceOptions {
  readonly scope: SequenceAdvanceScope;
  /** Limits each login and each query, but not the whole work. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly observer?: AdvanceObserver;
}

/** A database or a sequence. */
type Row = QueryRow<'oid' | 'name'>;
/** Runs statements, and returns the rows of the last. */
type Query = (text: string) => Promise<readonly Row[]>;

/**
 * Makes each sequence of a new primary skip the values of one WAL record. The old primary may have handed those out
 * although the record never reached the new primary. Routers replay interrupted transactions with the values obtained
 * from the old primary, so the same value would be used twice. A second call only skips more values.
 *
 * The work begins when `promotion` resolves, and the first connections are opened before that. A failure in one
 * database does not affect the others, and is part of the result. Throws the promotion's error, the signal's reason,
 * and connection errors if the databases cannot be listed or the server has stopped.
 */
export async function advanceSequences(
  endpoint: Endpoint,
  options: AdvanceOptions,
  promotion: Promise<unknown> = Promise.resolve(),
): Promise<AdvancedSequences> {
  setMaxListeners(2 * CONCURRENT_DATABASES + 1, options.signal);
  const sessions = new Sessions(endpoint, options);
  const omittedExamples: string[] = [];
  let omittedCount = 0;
  const omit = (description: string): void => {
    if (++omittedCount <= MAX_EXAMPLES) omittedExamples.push(description);
  };
  const advance = async (database: Row): Promise<void> => {
    const { name } = database;
    if (database['is_open'] === 't')
      await sessions
        .use(database, query => advanceInDatabase(query, name, options, omit))
        .catch((error: Error) => omit(`database ${name}: ${error.message}`));
    else if (options.scope === 'all') omit(`database ${name}: it allows no connections`);
  };
  try {
    await sessions.openEarly();
    await promotion;
    await sessions.use(null, async query => {
      options.observer?.onStart(BigInt(getFirstRow(await query(XID_BOUNDARY_SQL))['xid']!));
      await visitDatabases(query, advance, options);
    });
    // A server that is shutting down ends its walsenders last, but refuses logins at once.
    if (omittedCount > 0) await sessions.use(null, async () => undefined);
    return { omittedCount, omittedExamples };
  } finally {
    sessions.closeUnused();
  }
}

/**
 * Calls `visit`, which must not reject, once for each database: first for those that routers ask for. That includes
 * the databases that appear meanwhile, because they may be copies of one that was not visited yet.
 */
async function visitDatabases(
  query: Query,
  visit: (database: Row) => Promise<void>,
  { signal, observer }: AdvanceOptions,
): Promise<void> {
  const [known, ready] = [new Set<string>(), new Set<string>()];
  const [waiting, running] = [new Map<string, Row>(), new Map<string, Row>()];
  const wakeup = new WakeSignal();
  const start = (database: Row): void => {
    waiting.delete(database.oid);
    running.set(database.oid, database);
    void visit(database).then(() => {
      running.delete(database.oid);
      wakeup.notify();
    });
  };
  for (;;) {
    signal.throwIfAborted();
    // Without the requests, only the order suffers.
    const requests = await query(REQUESTED_DATABASES_SQL).catch(() => []);
    const requested = requests.map(({ oid }) => oid).filter(oid => !ready.has(oid));
    const wasIdle = waiting.size === 0 && running.size === 0;
    if (wasIdle || requested.some(oid => !known.has(oid)))
      for (const database of await query(DATABASES_SQL)) {
        if (!known.has(database.oid)) waiting.set(database.oid, database);
        known.add(database.oid);
      }
    if (wasIdle && waiting.size === 0) return;
    for (const oid of requested) {
      const database = waiting.get(oid) ?? running.get(oid);
      if (database === undefined) {
        ready.add(oid);
        observer?.onReady(oid);
        continue;
      }
      if (waiting.has(oid) && running.size < CONCURRENT_DATABASES) start(database);
      observer?.onPending(oid, database.name);
    }
    for (const database of waiting.values()) {
      if (running.size >= BACKGROUND_DATABASES) break;
      start(database);
    }
    await wakeup.wait(REQUEST_POLL_MS);
  }
}

async function advanceInDatabase(
  query: Query,
  database: string,
  { scope, timeoutMs, observer }: AdvanceOptions,
  omit: (description: string) => void,
): Promise<void> {
  for (let afterOid = '0'; ;) {
    // The server gives up first, because a backend that waits for a lock would not notice the closed connection.
    const xid = query(buildBeginQuery(Math.ceil(timeoutMs / 2))).then(rows => BigInt(getFirstRow(rows)['xid']!));
    observer?.onTransaction(xid);
    await xid;
    const batch = await query(buildBatchQuery(afterOid, scope));
    if (batch.length === 0) return;
    const due = scope === 'all' ? batch : await filterCopiedSequences(query, batch);
    for (const { name, obstacle } of due) if (obstacle) omit(`${name} in database ${database}: ${obstacle}`);
    await query(buildAdvanceQuery(due.filter(({ obstacle }) => !obstacle).map(({ oid }) => oid)));
    if (batch.length < SEQUENCES_PER_TRANSACTION) return;
    afterOid = batch.at(-1)!.oid;
  }
}

/**
 * Returns the sequences that may be behind the old primary's although no WAL was lost, and those that cannot be read.
 * A sequence's own WAL records have a `log_cnt` of 0. CREATE DATABASE logs the template's page as it is, and the old
 * primary then hands out `log_cnt` values without any record (findings/sequence-of-a-copied-database.sh).
 */
async function filterCopiedSequences(query: Query, batch: readonly Row[]): Promise<readonly Row[]> {
  const called = batch.filter(({ obstacle }) => obstacle !== LOCKED && obstacle !== NOT_CALLED);
  const copied = new Set<string>();
  if (called.length > 0) {
    // Only a name gives access to `log_cnt`. The batch has locked the sequences, and this locks their schemas, so that
    // no owner can put a view in a sequence's place for the superuser to run.
    const names = await query(`SELECT c.oid, format('%I.%I', nspname, relname) AS name
      FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE c.oid IN (${called.map(({ oid }) => oid).join()}) FOR SHARE OF n`);
    const reads = names.map(({ oid, name }) => `SELECT ${oid}::oid AS oid FROM ${name} WHERE log_cnt > 0`);
    for (const { oid } of await query(reads.join(' UNION ALL '))) copied.add(oid);
  }
  return batch.filter(({ oid, obstacle }) => obstacle === LOCKED || copied.has(oid));
}

/** The connections of this work. The database null is the agent's own. */
class Sessions {
  readonly #endpoint: Endpoint;
  readonly #options: AdvanceOptions;
  /** By the database's OID. A login that has failed is null, and is tried again after the promotion. */
  readonly #early = new Map<string | undefined, Promise<ReusableConnection | null>>();

  constructor(endpoint: Endpoint, options: AdvanceOptions) {
    this.#endpoint = endpoint;
    this.#options = options;
  }

  /** Begins the first logins, so that they overlap with the promotion. Ignores failures. */
  async openEarly(): Promise<void> {
    const open = (database: Row | null): Promise<ReusableConnection | null> => {
      const opening = this.#open(database).catch(() => null);
      this.#early.set(database?.oid, opening);
      return opening;
    };
    const connection = await open(null);
    const databases = connection ? await this.#query(connection, DATABASES_SQL).catch(() => []) : [];
    for (const database of databases.slice(0, BACKGROUND_DATABASES)) void open(database);
  }

  /** Runs `work` in the database, and then closes the connection. */
  async use<T>(database: Row | null, work: (query: Query) => Promise<T>): Promise<T> {
    const early = await this.#early.get(database?.oid);
    this.#early.delete(database?.oid);
    const connection = early?.isClosed === false ? early : await this.#open(database);
    try {
      return await work(text => this.#query(connection, text));
    } finally {
      connection.close();
    }
  }

  closeUnused(): void {
    for (const opening of this.#early.values()) void opening.then(connection => connection?.close());
  }

  #open(database: Row | null): Promise<ReusableConnection> {
    return openConnection({ ...this.#endpoint, ...(database && { database: database.name }) }, this.#options);
  }

  async #query(connection: ReusableConnection, text: string): Promise<readonly Row[]> {
    return (await connection.runWithTimeout(this.#options, () => connection.query<'oid' | 'name'>(text))).at(-1) ?? [];
  }
}
