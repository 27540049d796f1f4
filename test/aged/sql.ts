// Connections for the aged-cluster test.

import pg from 'pg';

/** A superuser that the test creates. Unlike Understudy's own roles, it keeps its password in forks and copies. */
export const LOGIN = { host: '127.0.0.1', user: 'tester', password: 'tester', database: 'postgres' } as const;

const QUERY_TIMEOUT_MS = 60_000;

export function formatConninfo(port: number): string {
  return `host=${LOGIN.host} port=${port} user=${LOGIN.user} password=${LOGIN.password} dbname=${LOGIN.database}`;
}

/** Returns a pool that connects again after a server was stopped or killed. */
export function openPool(port: number): pg.Pool {
  const timeouts = { connectionTimeoutMillis: QUERY_TIMEOUT_MS, query_timeout: QUERY_TIMEOUT_MS };
  const pool = new pg.Pool({ ...LOGIN, ...timeouts, port, max: 3 });
  pool.on('error', () => undefined);
  pool.on('connect', client => client.on('error', () => undefined));
  return pool;
}

/** Returns the first column of each row. */
export async function selectColumn<T>(pool: pg.Pool, sql: string, values: unknown[] = []): Promise<T[]> {
  return (await pool.query<[T]>({ text: sql, values, rowMode: 'array' })).rows.map(([value]) => value);
}

/** Runs the statements one by one, each in its own transaction. */
export async function execute(pool: pg.Pool, ...statements: string[]): Promise<void> {
  for (const statement of statements) await pool.query(statement);
}
