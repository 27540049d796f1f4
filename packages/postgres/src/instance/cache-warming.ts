// Reads into a server's page cache the parts of the data that another server has in its shared buffers. Replicas are
// physical copies, so files and offsets agree. Unlike pg_prewarm, this needs no extension in the users' databases.

import { type ConnectionOptions, type Endpoint, queryOnce, withConnection } from '../client/connection.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';

const RANGE_BYTES = 256 * 1024;
const RANGES_PER_QUERY = 256;

/** Lists the ranges of the tables' and indexes' files that have buffers, the most used first. 1663 is pg_default. */
const listRangesSql = (limit: number): string => `
  WITH ranges AS (
    SELECT reltablespace, reldatabase, relfilenode,
      relblocknumber * current_setting('block_size')::int / ${RANGE_BYTES} * ${RANGE_BYTES} AS start
    FROM public.pg_buffercache WHERE relforknumber = 0 AND reldatabase <> 0
    GROUP BY 1, 2, 3, 4 ORDER BY sum(usagecount) DESC LIMIT ${limit})
  SELECT start % segment AS start, concat(
    CASE reltablespace WHEN 1663 THEN 'base' ELSE format('pg_tblspc/%s/PG_%s_%s',
      reltablespace, current_setting('server_version_num')::int / 10000, catalog_version_no) END,
    '/', reldatabase, '/', relfilenode, '.' || nullif(start / segment, 0)) AS path
  FROM ranges, pg_control_system(), pg_size_bytes(current_setting('segment_size')) AS segment`;

const inAgentDatabase = (endpoint: Endpoint): Endpoint => ({ ...endpoint, database: AGENT_DATABASE, protocol: 'sql' });

/**
 * Has `target` read up to `maxBytes` of what `model` has cached, and returns the bytes read. Installs pg_buffercache in
 * the agents' database if it is missing, and then takes `primary` as the model. Throws the errors of `withConnection`.
 */
export async function warmCache(
  { primary, model, target }: Readonly<Record<'primary' | 'model' | 'target', Endpoint>>,
  maxBytes: number,
  options: ConnectionOptions,
): Promise<number> {
  const query = (endpoint: Endpoint, sql: string) => queryOnce(inAgentDatabase(endpoint), options, sql);
  const listRanges = listRangesSql(Math.floor(maxBytes / RANGE_BYTES));
  // Several replicas may start together, and the commit must not wait for them.
  const install = `SET synchronous_commit = local; SELECT pg_advisory_xact_lock(hashtext('pg_buffercache'));
    CREATE EXTENSION IF NOT EXISTS pg_buffercache SCHEMA public`;
  const ranges = (await query(model, listRanges).catch(() => query(primary, `${install}; ${listRanges}`))).at(-1)!;
  return await withConnection(inAgentDatabase(target), options, async connection => {
    let bytes = 0;
    for (let i = 0; i < ranges.length; i += RANGES_PER_QUERY) {
      const values = ranges.slice(i, i + RANGES_PER_QUERY).map(({ path, start }) => `('${path}', ${start})`);
      const row = await connection.queryRow(
        `SELECT sum(length(pg_read_binary_file(path, start, ${RANGE_BYTES}, true))) AS bytes
         FROM (VALUES ${values.join()}) AS ranges (path, start)`,
      );
      bytes += Number(row['bytes']);
    }
    return bytes;
  });
}
