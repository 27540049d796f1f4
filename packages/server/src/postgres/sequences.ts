import { type Endpoint, withConnection } from './connection.ts';
import { OWN_DATABASE } from './credentials.ts';

/** More databases than these are left as they are: what is won is small, and each costs a login. */
const MAX_DATABASES = 10;
const DATABASES = `SELECT datname AS name FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate AND datname <> '${OWN_DATABASE}' ORDER BY oid LIMIT ${MAX_DATABASES}`;

/** SEQ_LOG_VALS in sequence.c: so many numbers are written to the WAL at a time, before the first of them is given out. */
const LOGGED_AHEAD = 32;

/**
 * As far as a sequence has that many left. They are drawn one by one, which never takes a sequence back, whoever else draws. A commit that waits for replicas is not worth it: the numbers are gone at
 * once.
 */
const SKIP = `SET synchronous_commit = off;
  SELECT pg_catalog.count(pg_catalog.nextval(seqrelid::pg_catalog.regclass))
  FROM pg_catalog.pg_sequence JOIN pg_catalog.pg_class c ON c.oid = seqrelid AND relpersistence = 'p',
    LATERAL (SELECT pg_catalog.pg_sequence_last_value(seqrelid::pg_catalog.regclass) AS last, (2 * seqcache + ${LOGGED_AHEAD}) * seqincrement AS most) s,
    LATERAL pg_catalog.generate_series(1, seqcache + ${LOGGED_AHEAD})
  WHERE last IS NOT NULL AND NOT seqcycle
    AND CASE WHEN seqincrement > 0 THEN last <= seqmax - most ELSE last >= seqmin - most END`;

/**
 * Has every sequence of a new primary skip the numbers that the old one may have given out last: their WAL had not arrived, and transactions that were open then go on with them here (see
 * given-numbers.ts of the router). PostgreSQL itself skips as many after a crash. It logs in before the server is promoted, so that it comes before any client. Throws what the connections throw.
 */
export async function skipNumbers(endpoint: Endpoint, promoted: Promise<unknown>, deadlineMs: number): Promise<void> {
  const [rows = []] = await withConnection(endpoint, { deadlineMs }, connection => connection.query(DATABASES));
  const skip = async (database: string | null): Promise<void> => {
    if (database === null) return;
    await withConnection({ ...endpoint, database }, { deadlineMs }, async connection => {
      await promoted;
      await connection.query(SKIP);
    });
  };
  await Promise.all(rows.map(({ name = null }) => skip(name)));
}
