// Adds up pg_stat_statements over all members. Replicas have the primary's object IDs, so a statement has the same
// query ID on every member (https://www.postgresql.org/docs/current/pgstatstatements.html).

import { AGENT_ROLE, REPLICATION_ROLE, ROUTER_ROLE, UnderstudyError } from '@understudy/core/cluster';
import { AGENT_DATABASE, type Endpoint, type QueryRow, queryOnce } from '@understudy/postgres/client';
import pg from 'pg';
import type { StatementQuery } from '../api/facade.ts';
import type { MemberStatus, StatementStatistics, StatementStatisticsResponse } from '../api/types.ts';

const OPTIONS = { timeoutMs: 3000 };
/** The search for the extension tries this many databases, the oldest first. */
const MAX_DATABASES = 50;
const OWN_ROLES_SQL = [AGENT_ROLE, REPLICATION_ROLE, ROUTER_ROLE].map(pg.escapeLiteral).join();

/** Returns the first `limit` statements. Throws `statistics-unavailable`. */
export async function readStatementStatistics(
  members: readonly MemberStatus[],
  endpointOf: (member: MemberStatus) => Endpoint,
  { order, limit, role, database }: StatementQuery,
): Promise<StatementStatisticsResponse> {
  const running = members.filter(({ state }) => state === 'running');
  const first = running.find(member => member.role === 'primary') ?? running[0];
  const view =
    first === undefined
      ? null
      : await findView(endpointOf(first)).catch((error: Error) => {
          throw new UnderstudyError('statistics-unavailable', { why: error.message }, { cause: error });
        });
  if (view === null)
    throw new UnderstudyError('statistics-unavailable', {
      why: 'no database with the extension pg_stat_statements was found',
    });
  const sql = `SELECT queryid, datname, rolname, left(query, 2000) AS query, calls, total_exec_time, rows
    FROM ${view.name} JOIN pg_roles r ON r.oid = userid JOIN pg_database d ON d.oid = dbid
    WHERE toplevel AND rolname NOT IN (${OWN_ROLES_SQL}) AND datname <> '${AGENT_DATABASE}'`;
  const results = await Promise.allSettled(
    running.map(async member => {
      const endpoint = { ...endpointOf(member), database: view.database };
      const [rows = []] = await queryOnce<'datname' | 'rolname'>(endpoint, OPTIONS, sql);
      return { member, rows };
    }),
  );
  const answers = results.flatMap(result => (result.status === 'fulfilled' ? result.value : []));
  if (answers.length === 0)
    throw new UnderstudyError('statistics-unavailable', {
      why: ((results[0] as PromiseRejectedResult).reason as Error).message,
    });
  return {
    statements: sumOverMembers(answers)
      .filter(each => each.role === (role ?? each.role) && each.database === (database ?? each.database))
      .sort((a, b) => b[order] - a[order])
      .slice(0, limit),
    missingMembers: members.filter(each => !answers.some(({ member }) => member === each)).map(({ id }) => id),
  };
}

/**
 * The view of any database shows the statements of all databases. The owner of its schema or database could put another
 * view in its place, so unless those are superusers, the extension is also created in Understudy's own database.
 */
async function findView(endpoint: Endpoint): Promise<{ readonly database: string; readonly name: string } | null> {
  const listSql = `SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid LIMIT ${MAX_DATABASES}`;
  const [databases = []] = await queryOnce<'datname'>(endpoint, OPTIONS, listSql);
  const sql = `SELECT extnamespace::regnamespace AS schema, (SELECT bool_and(rolsuper) FROM pg_roles
      WHERE oid IN (datdba, nspowner, extowner) AND rolname <> 'pg_database_owner') AS is_trusted
    FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace JOIN pg_database ON datname = current_database()
    WHERE extname = 'pg_stat_statements'`;
  for (const database of [AGENT_DATABASE, ...databases.map(row => row.datname)]) {
    const [[row] = []] = await queryOnce({ ...endpoint, database }, OPTIONS, sql).catch(() => []);
    if (row === undefined) continue;
    if (row['is_trusted'] === 't') return { database, name: `${row['schema']}.pg_stat_statements` };
    const command = 'CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA understudy';
    await queryOnce({ ...endpoint, database: AGENT_DATABASE }, OPTIONS, command);
    return { database: AGENT_DATABASE, name: 'understudy.pg_stat_statements' };
  }
  return null;
}

function sumOverMembers(
  answers: readonly { readonly member: MemberStatus; readonly rows: readonly QueryRow<'datname' | 'rolname'>[] }[],
): StatementStatistics[] {
  const sums = new Map<string, StatementStatistics>();
  for (const { member, rows } of answers) {
    for (const row of rows) {
      const key = JSON.stringify([row['queryid'], row['datname'], row['rolname']]);
      const sum = sums.get(key);
      const calls = (sum?.calls ?? 0) + Number(row['calls']);
      const totalMs = (sum?.totalMs ?? 0) + Number(row['total_exec_time']);
      sums.set(key, {
        query: sum?.query ?? row['query'] ?? '',
        database: row.datname,
        role: row.rolname,
        calls,
        totalMs,
        meanMs: calls === 0 ? 0 : totalMs / calls,
        rows: (sum?.rows ?? 0) + Number(row['rows']),
        callsByMember: { ...sum?.callsByMember, [member.id]: Number(row['calls']) },
      });
    }
  }
  return [...sums.values()];
}
