// Summarizes the rows of tables, so that those of the external server (the "source") and of its logical copy can be
// compared without transferring them.

import { type Endpoint } from '../../client/connection.ts';
import { REFUSE_VIEWS_SQL, UNTRUSTED_CALLS_SQL } from '../../client/user-code.ts';
import { withCopySession } from '../copy-relations.ts';
import { runStatements } from './catalog.ts';

/**
 * Columns are named, because their order can differ, and the copy may have placeholders. The sum does not depend on the
 * order of the rows. A version that prints a value in another way makes equal rows look different, which costs a copy.
 */
const DIGEST_QUERIES_SQL = `SELECT c.oid::regclass AS name,
    format('SELECT concat(count(*), '' '', sum(hashtextextended(concat(ROW(%s)) COLLATE "C", 0))) AS digest FROM ONLY %s',
      (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''), c.oid::regclass) AS query
  FROM pg_class c WHERE c.oid >= 16384 AND relkind = 'r' AND c.oid NOT IN (SELECT relid FROM (${UNTRUSTED_CALLS_SQL}) calls)`;

/** Maps a table's qualified and quoted name to the query for its digest. */
export type DigestQueries = ReadonlyMap<string, string>;

/**
 * Returns the queries for those of `tables` that can be queried without running an untrusted role's code. Throws the
 * errors of withConnection.
 */
export async function prepareDigestQueries(
  source: Endpoint,
  tables: ReadonlySet<string>,
  signal: AbortSignal,
): Promise<DigestQueries> {
  const statements = ['SET quote_all_identifiers = on', 'SET jit = off', DIGEST_QUERIES_SQL];
  const rows = await runStatements<'name' | 'query'>(source, statements, signal);
  return new Map(rows.filter(({ name }) => tables.has(name)).map(({ name, query }) => [name, query]));
}

/** Reads each table completely, in a transaction of its own. Throws the errors of withConnection. */
export function readDigests(
  endpoint: Endpoint,
  queries: DigestQueries,
  signal: AbortSignal,
): Promise<ReadonlyMap<string, string>> {
  return withCopySession(endpoint, signal, async session => {
    await session.query(`${REFUSE_VIEWS_SQL}; SET timezone = 'UTC'; SET bytea_output = hex; SET xmlbinary = base64`);
    const digests = new Map<string, string>();
    for (const [name, query] of queries) digests.set(name, (await session.queryRow<'digest'>(query)).digest);
    return digests;
  });
}
