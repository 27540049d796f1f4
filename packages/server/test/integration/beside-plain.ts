// Runs statements and formats their results as strings, so that tests can compare the router with a direct connection to PostgreSQL.

import pg from 'pg';
import { CREDENTIALS } from './postgres-fixture.ts';
import { client, type ProxyBench } from './proxy-fixture.ts';

/** One string per statement: the command tag and rows (or the error), followed by the transaction status. */
export type Answers = readonly string[];

/** Connects directly to the primary, bypassing the proxy. The client is closed with the fixture. */
export function direct(on: ProxyBench, config: pg.ClientConfig = {}): Promise<pg.Client> {
  return client(on, { port: on.primary.spec.settings.port, password: CREDENTIALS.superuser, ...config });
}

/** Runs the statements in order. A statement that starts with `!` is sent with the extended protocol. */
export async function answersOf(of: pg.Client, statements: readonly string[]): Promise<Answers> {
  const answers: string[] = [];
  for (const sql of statements) answers.push(await answerOf(of, sql));
  return answers;
}

async function answerOf(of: pg.Client, sql: string): Promise<string> {
  const isExtended = sql.startsWith('!');
  const query = { text: isExtended ? sql.slice(1) : sql, rowMode: 'array' as const, ...(isExtended ? { queryMode: 'extended' } : {}) };
  const ready = new Promise<string>(resolve => {
    (of as unknown as { connection: NodeJS.EventEmitter }).connection.once('readyForQuery', (message: { status: string }) =>
      resolve(message.status),
    );
  });
  const told = await of.query(query as pg.QueryArrayConfig).then(
    results => [results].flat().map(({ command, rows }) => `${command} ${JSON.stringify(rows)}`),
    (error: pg.DatabaseError) => [`${error.code} ${error.message}`],
  );
  return `${told.join('; ')} ${await ready}`;
}

/** Runs the statements both through the proxy and directly on the primary. The direct results (`plain`) are the expected ones. */
export async function besidePlain(
  on: ProxyBench,
  statements: readonly string[],
): Promise<{ readonly router: Answers; readonly plain: Answers }> {
  const [through, plain] = await Promise.all([client(on), direct(on)]);
  try {
    return { plain: await answersOf(plain, statements), router: await answersOf(through, statements) };
  } finally {
    await Promise.all([through.end(), plain.end()]);
  }
}
