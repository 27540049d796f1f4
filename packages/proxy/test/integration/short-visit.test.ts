// A client that connects for each request: what a visit costs, and that each login sees the primary's present roles.

import { Socket } from 'node:net';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
  toRoutableServer,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';

/** Timers add writes to some visits, so the cheapest one counts. */
const VISITS = 10;

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(fixture.primary, 'CREATE TABLE items (id int); GRANT SELECT ON items TO PUBLIC');
});
afterAll(() => fixture.close());

async function visit(user: string, statements: readonly string[], password = 'pw', database = 'postgres') {
  const client = await connectClient(fixture, { user, password, database });
  let rows: unknown[] = [];
  for (const text of statements) ({ rows } = await client.query(text));
  await client.end();
  return rows;
}

/** The methods through which a stream hands its output to the kernel. */
type Writer = Record<'_write' | '_writev', (data: Buffer | { chunk: Buffer }[], ...rest: unknown[]) => void>;

/** Records the sockets' writes until the test ends. */
function recordWrites(): { readonly localPort?: number; readonly remotePort?: number; readonly bytes: Buffer }[] {
  const writes: ReturnType<typeof recordWrites> = [];
  const prototype = Socket.prototype as unknown as Writer;
  for (const method of ['_write', '_writev'] as const) {
    const write = prototype[method];
    const spy = vi.spyOn(prototype, method).mockImplementation(function (this: Socket, data, ...rest) {
      const bytes = Array.isArray(data)
        ? Buffer.concat(data.map(({ chunk }) => Buffer.from(chunk)))
        : Buffer.from(data);
      writes.push({ localPort: this.localPort ?? 0, remotePort: this.remotePort ?? 0, bytes });
      write.call(this, data, ...rest);
    });
    onTestFinished(() => spy.mockRestore());
  }
  return writes;
}

function listMessageTypes(bytes: Buffer): string {
  let types = '';
  for (let at = 0; at < bytes.length; at += 1 + bytes.readInt32BE(at + 1)) types += String.fromCharCode(bytes[at]!);
  return types;
}

const READ = 'SELECT id FROM items';

test.each([
  ['a read', 'reader', [READ], 1],
  ['two SETs and three reads', 'setter', ["SET NAMES 'utf8'", 'SET search_path TO public', READ, READ, READ], 3],
])(
  'a visit with %s costs the primary one prepared lookup, and a probe for each read',
  async (_what, user, statements, reads) => {
    await sql(fixture.primary, `CREATE ROLE ${user} LOGIN PASSWORD 'pw'`);
    const client = await connectClient(fixture, { user, password: 'pw' });
    await until('a read on the replica', () =>
      client.query(READ).then(async () => (await lastRoute(client)).startsWith('n2')),
    );
    const writes = recordWrites();
    const [toClient, toPrimary]: [number[], Buffer[]] = [[], []];
    for (let i = 0; i < VISITS; i++) {
      writes.length = 0;
      await visit(user, statements);
      toClient.push(writes.filter(({ localPort }) => localPort === fixture.port).length);
      const sent = writes.filter(({ remotePort }) => remotePort === toRoutableServer(fixture.primary).port);
      toPrimary.push(Buffer.concat(sent.map(({ bytes }) => bytes)));
    }
    // The login takes three writes: SCRAM's two challenges, and everything up to ReadyForQuery.
    expect(Math.min(...toClient)).toBe(3 + statements.length);
    const [cheapest] = toPrimary.sort((a, b) => a.length - b.length);
    expect(listMessageTypes(cheapest!)).toBe('BES'.repeat(1 + reads));
  },
);

describe('while the replica lags, the very next login sees', () => {
  beforeAll(async () => {
    await sql(fixture.primary, 'CREATE DATABASE shop');
    await sql(fixture.primary, 'REVOKE CONNECT ON DATABASE shop FROM PUBLIC');
    await sql(fixture.replicas[0]!, 'SELECT pg_wal_replay_pause()');
  });

  /** Logs in often enough that PostgreSQL has a generic plan for the lookup, and then changes the role directly. */
  async function changeRole(user: string, change: string): Promise<void> {
    await sql(fixture.primary, `CREATE ROLE ${user} LOGIN PASSWORD 'pw'; GRANT CONNECT ON DATABASE shop TO ${user}`);
    for (let i = 0; i < 6; i++) await visit(user, [], 'pw', 'shop');
    await sql(fixture.primary, change.replaceAll('#', user));
  }

  test.each([
    ['a new password', 'rotated', "ALTER ROLE # PASSWORD 'new'", '28P01'],
    ['an expired password', 'expired', "ALTER ROLE # VALID UNTIL '2001-01-01'", '28P01'],
    ['NOLOGIN', 'disabled', 'ALTER ROLE # NOLOGIN', '28000'],
    ['a dropped role', 'dropped', 'DROP OWNED BY #; DROP ROLE #', '28P01'],
    ['a revoked CONNECT', 'revoked', 'REVOKE CONNECT ON DATABASE shop FROM #', '42501'],
  ])('G16: %s', async (_what, user, change, code) => {
    await changeRole(user, change);
    await expect(visit(user, [], 'pw', 'shop')).rejects.toMatchObject({ code });
  });

  test.each([
    ['role', 'ALTER ROLE #'],
    ['role_in_database', 'ALTER ROLE # IN DATABASE shop'],
    ['database', 'ALTER DATABASE shop'],
  ])('a new default of the %s', async (scope, alter) => {
    await changeRole(`of_${scope}`, `${alter} SET work_mem = '9MB'`);
    expect(await visit(`of_${scope}`, ['SHOW work_mem'], 'pw', 'shop')).toEqual([{ work_mem: '9MB' }]);
  });
});
