// Advances the sequences of a newly promoted primary past the values that the old primary may have handed out last.

import { setMaxListeners } from 'node:events';
import { type Endpoint, withConnection } from '../client/connection.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';
import { XID_BOUNDARY_SQL } from './promote.ts';

/**
 * At most this many databases are processed. Each database needs a new connection during the failover, and processing
 * more would bring little benefit.
 */
const MAX_DATABASES = 10;
const DATABASES_SQL = `SELECT datname AS name FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate AND datname <> '${AGENT_DATABASE}' ORDER BY oid LIMIT ${MAX_DATABASES}`;

/**
 * As in sequence.c: PostgreSQL WAL-logs this many values of a sequence at a time, before it hands out the first of
 * them.
 */
const SEQ_LOG_VALS = 32;

/**
 * Advances each sequence that has enough values left. The statement uses nextval, which unlike setval can never move a
 * sequence backwards while other sessions use it. The commit need not wait for replicas, because nextval takes effect
 * without a commit.
 */
const ADVANCE_SQL = `SET synchronous_commit = off;
  SELECT pg_catalog.count(pg_catalog.nextval(seqrelid::pg_catalog.regclass))
  FROM pg_catalog.pg_sequence JOIN pg_catalog.pg_class c ON c.oid = seqrelid AND relpersistence = 'p',
    LATERAL (SELECT pg_catalog.pg_sequence_last_value(seqrelid::pg_catalog.regclass) AS last, (2 * seqcache + ${SEQ_LOG_VALS}) * seqincrement AS most) s,
    LATERAL pg_catalog.generate_series(1, seqcache + ${SEQ_LOG_VALS})
  WHERE last IS NOT NULL AND NOT seqcycle
    AND CASE WHEN seqincrement > 0 THEN last <= seqmax - most ELSE last >= seqmin - most END`;

/**
 * Makes the sequences of a new primary skip the values that the old primary may have handed out last. PostgreSQL itself
 * does the same after a crash. At most `MAX_DATABASES` databases are processed.
 *
 * The WAL for those values may never have reached the new primary, which could then hand them out again. Routers replay
 * interrupted transactions with the values obtained from the old primary, so the same value would be used twice.
 *
 * The connections are opened without waiting for `promotion`, so that the sequences can be advanced as soon as it
 * resolves. `timeoutMs` counts from then, because a promotion may take any time. Returns the first transaction ID
 * (xid8, in decimal) above those of this work, or null if it is unknown. Throws connection errors.
 */
export async function advanceSequences(
  endpoint: Endpoint,
  promotion: Promise<unknown>,
  timeoutMs: number,
): Promise<string | null> {
  const timeout = new AbortController();
  promotion.then(
    () => setTimeout(() => timeout.abort(new Error(`the work took more than ${timeoutMs} ms`)), timeoutMs).unref(),
    (error: unknown) => timeout.abort(error),
  );
  const options = { timeoutMs: null, signal: timeout.signal };
  setMaxListeners(MAX_DATABASES + 1, timeout.signal);
  const advance = async (database: string | null): Promise<void> => {
    if (database === null) return;
    await withConnection({ ...endpoint, database }, options, async connection => {
      await promotion;
      await connection.query(ADVANCE_SQL);
    });
  };
  return await withConnection(endpoint, options, async connection => {
    const [databases = []] = await connection.query(DATABASES_SQL);
    await Promise.all([promotion, ...databases.map(({ name = null }) => advance(name))]);
    return (await connection.query(XID_BOUNDARY_SQL))[0]?.[0]?.['xid'] ?? null;
  });
}
