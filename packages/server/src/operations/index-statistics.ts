// Reads the index scans that each member has counted.

import { type IndexReading, sumIndexUsage } from '@understudy/core/activity';
import { UnderstudyError } from '@understudy/core/cluster';
import { AGENT_DATABASE, type Endpoint, queryOnce } from '@understudy/postgres/client';
import type { IndexStatisticsResponse, MemberStatus } from '../api/types.ts';

const OPTIONS = { timeoutMs: 10_000 };
/** A member that has not finished by then counts as missing. */
const MEMBER_TIMEOUT_MS = 60_000;
const DATABASES_SQL = `SELECT datname FROM pg_catalog.pg_database
  WHERE datallowconn AND datconnlimit <> -2 AND datname <> '${AGENT_DATABASE}' ORDER BY oid`;
/**
 * A database has no `stats_reset` until somebody resets it. A server that starts without statistics, as a new copy or
 * after a crash, records that time for its shared ones.
 */
const INDEXES_SQL = `SET search_path = pg_catalog, pg_temp;
  SELECT indexrelid AS oid, schemaname, relname, indexrelname, idx_scan, pg_relation_size(indexrelid) AS bytes,
    indisunique OR indisexclusion AS enforces,
    ceil(1000 * extract(epoch FROM greatest((SELECT stats_reset FROM pg_stat_database WHERE datname = current_database()),
      least(pg_stat_get_bgwriter_stat_reset_time(), (SELECT stats_reset FROM pg_stat_archiver))))) AS since_ms,
    current_setting('track_counts') AS counts
  FROM pg_stat_user_indexes JOIN pg_index USING (indexrelid) WHERE schemaname !~ '^pg_temp_'`;

/** `database` is undefined for all. Throws `index-statistics-unavailable`. */
export async function readIndexStatistics(
  members: readonly MemberStatus[],
  endpointOf: (member: MemberStatus) => Endpoint,
  database: string | undefined,
): Promise<IndexStatisticsResponse> {
  const running = members
    .filter(({ state }) => state === 'running')
    .toSorted((a, b) => Number(b.role === 'primary') - Number(a.role === 'primary'));
  const results = await Promise.allSettled(
    running.map(async member => ({ member: member.id, readings: await readMember(endpointOf(member), database) })),
  );
  const answers = results.flatMap(result => (result.status === 'fulfilled' ? result.value : []));
  if (answers.length === 0) {
    const why = (results[0] as PromiseRejectedResult | undefined)?.reason.message ?? 'no member is running';
    throw new UnderstudyError('index-statistics-unavailable', { why });
  }
  const missingMembers = members.map(({ id }) => id).filter(id => !answers.some(({ member }) => member === id));
  return { indexes: sumIndexUsage(answers, missingMembers.length === 0), missingMembers };
}

async function readMember(endpoint: Endpoint, only: string | undefined): Promise<readonly IndexReading[]> {
  const deadline = AbortSignal.timeout(MEMBER_TIMEOUT_MS);
  const databases =
    only === undefined
      ? (await queryOnce<'datname'>(endpoint, OPTIONS, DATABASES_SQL))[0]!.map(row => row.datname)
      : [only];
  const readings: IndexReading[] = [];
  for (const database of databases) {
    deadline.throwIfAborted();
    const results = await queryOnce<'oid' | 'schemaname' | 'relname' | 'indexrelname'>(
      { ...endpoint, database },
      OPTIONS,
      INDEXES_SQL,
    );
    for (const row of results.at(-1) ?? []) {
      if (row['counts'] !== 'on') throw new Error('track_counts is off');
      readings.push({
        database,
        oid: row.oid,
        schema: row.schemaname,
        table: row.relname,
        index: row.indexrelname,
        scans: Number(row['idx_scan']),
        bytes: Number(row['bytes']),
        enforcesConstraint: row['enforces'] === 't',
        countedSince: new Date(Number(row['since_ms'])).toISOString(),
      });
    }
  }
  return readings;
}
