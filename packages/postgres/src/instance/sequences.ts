// Advances the sequences of a newly promoted primary past the values that the old primary may have handed out last.

import { setMaxListeners } from 'node:events';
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

/** Returns a condition that the sequence cannot reach its end while it is advanced from this value. */
const hasRoomAfter = (value: string): string =>
  `${value} + (2 * seqcache::numeric + ${SEQ_LOG_VALS}) * seqincrement BETWEEN seqmin AND seqmax`;

/**
 * Begins a transaction and lists the next sequences, each with the obstacle that prevents advancing it, if any. A
 * sequence that was never called, or was restarted, shows its position only to nextval. The commit need not wait for
 * replicas, because nextval takes effect without a commit.
 */
const buildBatchQuery = (afterOid: string, lockTimeoutMs: number): string => `BEGIN;
  SET LOCAL synchronous_commit = off; SET LOCAL jit = off; SET LOCAL lock_timeout = ${lockTimeoutMs};
  SELECT seqrelid AS oid, seqrelid::regclass AS name, CASE
      WHEN seqrelid IN (SELECT relation FROM pg_locks
        WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
          AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))
        THEN 'another transaction has locked it'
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
 * Advances the sequences, and commits with exactly one transaction ID. The query uses nextval, which unlike setval can
 * never move a sequence backwards while other sessions use it. The call after DISCARD takes a whole CACHE of values, so
 * the number of calls does not grow with the CACHE.
 */
function buildAdvanceQuery(oids: readonly string[]): string {
  const sequences = `unnest('{${oids.join()}}'::oid[]) sequence`;
  return `SELECT count(nextval(sequence)) FROM ${sequences}, generate_series(1, ${SEQ_LOG_VALS});
    DISCARD SEQUENCES;
    SELECT count(nextval(sequence)), pg_current_xact_id() FROM ${sequences};
    COMMIT`;
}

export interface AdvancedSequences {
  /** The number of databases and single sequences that could not be advanced. */
  readonly omittedCount: number;
  /** The first of those, each with its reason. */
  readonly omittedExamples: readonly string[];
  /**
   * The first transaction ID (xid8, in decimal) above those of this work. Null if another transaction may have ended in
   * the meantime, because the ID would hide that transaction from the routers.
   */
  readonly firstOpenXid: string | null;
}

interface AdvanceOptions {
  /** Limits each login and each query, but not the whole work. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
}

/** A database or a sequence. */
type Row = QueryRow<'oid' | 'name'>;
/** Runs statements, and returns the rows of the last. */
type Query = (text: string) => Promise<readonly Row[]>;

interface Progress {
  transactionCount: bigint;
  omit(description: string): void;
}

/**
 * Makes each sequence of a new primary skip the values of one WAL record. The old primary may have handed those out
 * although the record never reached the new primary. Routers replay interrupted transactions with the values obtained
 * from the old primary, so the same value would be used twice. A second call only skips more values.
 *
 * The work begins when `promotion` resolves, and the first connections are opened before that. A failure in one
 * database does not affect the others, and is part of the result. Throws the promotion's error, the signal's reason,
 * and connection errors if the databases cannot be listed.
 */
export async function advanceSequences(
  endpoint: Endpoint,
  options: AdvanceOptions,
  promotion: Promise<unknown> = Promise.resolve(),
): Promise<AdvancedSequences> {
  setMaxListeners(2 * CONCURRENT_DATABASES + 1, options.signal);
  const sessions = new Sessions(endpoint, options);
  try {
    await sessions.openEarly();
    await promotion;
    return await sessions.use(null, query => advanceInAllDatabases(query, sessions, options));
  } finally {
    sessions.closeUnused();
  }
}

async function advanceInAllDatabases(
  query: Query,
  sessions: Sessions,
  { timeoutMs, signal }: AdvanceOptions,
): Promise<AdvancedSequences> {
  const omittedExamples: string[] = [];
  let omittedCount = 0;
  const progress: Progress = {
    transactionCount: 0n,
    omit: description => {
      if (++omittedCount <= MAX_EXAMPLES) omittedExamples.push(description);
    },
  };
  const readBoundary = async (): Promise<bigint> => BigInt(getFirstRow(await query(XID_BOUNDARY_SQL))['xid']!);
  const before = await readBoundary();
  // The list is read again, because the promotion replays the remaining WAL, which may create databases.
  const remaining = (await query(DATABASES_SQL)).values();
  const work = async (): Promise<void> => {
    for (const database of remaining) {
      signal.throwIfAborted();
      const { name } = database;
      if (database['is_open'] !== 't') progress.omit(`database ${name}: it allows no connections`);
      else
        await sessions
          .use(database, queryDatabase => advanceInDatabase(queryDatabase, name, timeoutMs, progress))
          .catch((error: Error) => progress.omit(`database ${name}: ${error.message}`));
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_DATABASES }, work));
  const after = await readBoundary();
  const wasAlone = after - before === progress.transactionCount;
  return { omittedCount, omittedExamples, firstOpenXid: wasAlone ? String(after) : null };
}

async function advanceInDatabase(query: Query, database: string, timeoutMs: number, progress: Progress): Promise<void> {
  for (let afterOid = '0'; ; ) {
    // The server gives up first, because a backend that waits for a lock would not notice the closed connection.
    const batch = await query(buildBatchQuery(afterOid, Math.ceil(timeoutMs / 2)));
    if (batch.length === 0) return;
    for (const { name, obstacle } of batch) if (obstacle) progress.omit(`${name} in database ${database}: ${obstacle}`);
    await query(buildAdvanceQuery(batch.filter(({ obstacle }) => !obstacle).map(({ oid }) => oid)));
    progress.transactionCount++;
    if (batch.length < SEQUENCES_PER_TRANSACTION) return;
    afterOid = batch.at(-1)!.oid;
  }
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
    for (const database of databases.slice(0, CONCURRENT_DATABASES)) void open(database);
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
