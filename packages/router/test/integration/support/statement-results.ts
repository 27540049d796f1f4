// Runs statements and formats their results as strings, so that tests can compare the router with a direct connection
// to PostgreSQL.

import pg from 'pg';
import { CREDENTIALS } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture } from '../../../../../test/support/proxy-fixture.ts';

/** One string per statement: the command tag and rows (or the error), then the transaction status or `closed`. */
export type StatementResults = readonly string[];

/** Connects directly to the primary, bypassing the proxy. The client is closed with the fixture. */
export function connectDirectly(fixture: ProxyFixture, config: pg.ClientConfig = {}): Promise<pg.Client> {
  return connectClient(fixture, {
    port: fixture.primary.spec.settings.port,
    password: CREDENTIALS.superuser,
    ...config,
  });
}

/** Runs the statements in order. A statement that starts with `!` is sent with the extended protocol. */
export async function runStatements(pgClient: pg.Client, statements: readonly string[]): Promise<StatementResults> {
  const summaries: string[] = [];
  for (const sql of statements) summaries.push(await runStatement(pgClient, sql));
  return summaries;
}

async function runStatement(pgClient: pg.Client, sql: string): Promise<string> {
  const isExtended = sql.startsWith('!');
  const query = {
    text: isExtended ? sql.slice(1) : sql,
    rowMode: 'array' as const,
    ...(isExtended ? { queryMode: 'extended' } : {}),
  };
  const ready = new Promise<string>(resolve => {
    (pgClient as unknown as { connection: NodeJS.EventEmitter }).connection.once(
      'readyForQuery',
      (message: { status: string }) => resolve(message.status),
    );
  });
  let isFatal = false;
  const outcomes = await pgClient.query(query as pg.QueryArrayConfig).then(
    results => [results].flat().map(({ command, rows }) => `${command} ${JSON.stringify(rows)}`),
    (error: pg.DatabaseError) => {
      isFatal = error.severity === 'FATAL';
      return [`${error.code} ${error.message}`];
    },
  );
  return `${outcomes.join('; ')} ${isFatal ? 'closed' : await ready}`;
}

/**
 * Runs the statements both through the proxy and directly on the primary. The direct results (`plain`) are the expected
 * ones.
 */
export async function runRoutedAndDirect(
  fixture: ProxyFixture,
  statements: readonly string[],
): Promise<{ readonly router: StatementResults; readonly plain: StatementResults }> {
  const [routed, plain] = await Promise.all([connectClient(fixture), connectDirectly(fixture)]);
  try {
    return { plain: await runStatements(plain, statements), router: await runStatements(routed, statements) };
  } finally {
    await Promise.all([routed.end(), plain.end()]);
  }
}
