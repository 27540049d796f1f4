import { openAsRouter } from '@understudy/router/servers/router-connection';
import { StatementRefused } from '@understudy/router/servers/refusals';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { type Bench, CREDENTIALS, openBench, startPrimary } from './postgres-fixture.ts';
import { optionsWith } from './proxy-fixture.ts';

let bench: Bench;
let port: number;

beforeAll(async () => {
  bench = await openBench('embedded');
  const primary = await bench.member('n1');
  await startPrimary(primary);
  port = primary.spec.settings.port;
});
afterAll(() => bench?.close());

test('when an internal query is rejected, the connection already shows its transaction as aborted', async () => {
  const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' };
  const connection = await openAsRouter({ host: '127.0.0.1', port }, { ...optionsWith({}), router });
  // The server sends ErrorResponse and ReadyForQuery separately. Repeat, because they may or may not arrive together.
  for (let time = 0; time < 50; time += 1) {
    await connection.ask('BEGIN');
    await expect(connection.ask('SELECT 1 / 0')).rejects.toThrow(StatementRefused);
    expect({ status: connection.status, due: connection.expectations.size }).toEqual({ status: 'E', due: 0 });
    await connection.ask('ROLLBACK');
  }
  connection.end();
});
