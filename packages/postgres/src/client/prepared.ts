// Prepared statements for the agent's periodic queries, which cost the server more to plan than to execute. A walsender
// accepts only the simple query protocol, so they are prepared with SQL.

import type { Connection, QueryRow } from './connection.ts';

/** For each connection, the names of its prepared statements by their text. */
const preparedNames = new WeakMap<Connection, Map<string, string>>();
let lastStatementId = 0;

/**
 * Like `connection.query` with the statements joined, in one round trip. Each must be one of a few fixed texts, because
 * it stays prepared as long as the connection lives. A constant such as `'name'::regrole` is resolved only once; use
 * `to_regrole('name')`.
 */
export async function queryPrepared<NotNull extends string = never>(
  connection: Connection,
  ...statements: readonly string[]
): Promise<readonly (readonly QueryRow<NotNull>[])[]> {
  const names = preparedNames.get(connection) ?? new Map<string, string>();
  preparedNames.set(connection, names);
  // A failed query may leave some of its statements prepared, so a name is never used again.
  const added = new Map(statements.filter(sql => !names.has(sql)).map(sql => [sql, `periodic_${++lastStatementId}`]));
  const commands = [
    ...[...added].map(([sql, name]) => `PREPARE ${name} AS ${sql}`),
    ...statements.map(sql => `EXECUTE ${names.get(sql) ?? added.get(sql)}`),
  ];
  const results = await connection.query<NotNull>(commands.join(';'));
  for (const [sql, name] of added) names.set(sql, name);
  return results.slice(added.size);
}
