// Advances the sequences of a newly promoted primary past the values that the old primary may have handed out last.

import { type Endpoint, withConnection } from '../client/connection.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';

/** Further databases are skipped, because the benefit is small and each costs a login. */
const MAX_DATABASES = 10;
const DATABASES_SQL = `SELECT datname AS name FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate AND datname <> '${AGENT_DATABASE}' ORDER BY oid LIMIT ${MAX_DATABASES}`;

/** SEQ_LOG_VALS in sequence.c: this many values are WAL-logged at a time, before the first of them is handed out. */
const LOGGED_AHEAD = 32;

/**
 * Advances each sequence that has enough values left. nextval never moves a sequence backwards, whatever other sessions
 * do. The commit need not wait for replicas, because the values are consumed immediately.
 */
const ADVANCE_SQL = `SET synchronous_commit = off;
  SELECT pg_catalog.count(pg_catalog.nextval(seqrelid::pg_catalog.regclass))
  FROM pg_catalog.pg_sequence JOIN pg_catalog.pg_class c ON c.oid = seqrelid AND relpersistence = 'p',
    LATERAL (SELECT pg_catalog.pg_sequence_last_value(seqrelid::pg_catalog.regclass) AS last, (2 * seqcache + ${LOGGED_AHEAD}) * seqincrement AS most) s,
    LATERAL pg_catalog.generate_series(1, seqcache + ${LOGGED_AHEAD})
  WHERE last IS NOT NULL AND NOT seqcycle
    AND CASE WHEN seqincrement > 0 THEN last <= seqmax - most ELSE last >= seqmin - most END`;

/**
 * Makes every sequence of a new primary skip the values that the old primary may have handed out last. Their WAL had
 * not arrived, and routers replay the transactions that were open with those same values. PostgreSQL skips as many
 * after a crash. The connections are opened before `promoted` resolves, to get ahead of clients. Throws connection
 * errors.
 */
export async function advanceSequences(
  endpoint: Endpoint,
  promoted: Promise<unknown>,
  timeoutMs: number,
): Promise<void> {
  const [rows = []] = await withConnection(endpoint, { timeoutMs }, connection => connection.query(DATABASES_SQL));
  const advance = async (database: string | null): Promise<void> => {
    if (database === null) return;
    await withConnection({ ...endpoint, database }, { timeoutMs }, async connection => {
      await promoted;
      await connection.query(ADVANCE_SQL);
    });
  };
  await Promise.all(rows.map(({ name = null }) => advance(name)));
}
