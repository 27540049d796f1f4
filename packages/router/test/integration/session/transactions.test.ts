import { once } from 'node:events';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { connectDirectly, runRoutedAndDirect, runStatements } from '../support/statement-results.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1, { readsInTransactions: 'all' });
  await sql(
    fixture.primary,
    `CREATE TABLE t (i int); INSERT INTO t VALUES (1), (2); CREATE SEQUENCE numbers; CREATE UNLOGGED TABLE quick AS SELECT 3 AS x;
     CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE FUNCTION fails() RETURNS int LANGUAGE sql AS 'SELECT 1 / 0'`,
  );
  // This leaves a lastval on the backend that the other clients will get.
  await (await connectClient(fixture)).query("SELECT nextval('numbers')");
});

afterAll(() => fixture?.close());

const HOLD = 'declare c cursor with hold for select 1 union all select 2';

describe('a transaction gets the same results as on a plain server', () => {
  test.each([
    [
      'modes after BEGIN',
      [
        'set default_transaction_read_only = on',
        'begin',
        'set transaction read write',
        'insert into t values (9)',
        'rollback',
      ],
    ],
    [
      'an isolation level after BEGIN',
      ['begin', 'set transaction isolation level serializable', 'show transaction_isolation', 'commit'],
    ],
    [
      'read only after BEGIN',
      ['begin', 'set transaction read only', 'select count(*) from t', 'insert into t values (1)', 'rollback'],
    ],
    [
      'modes set too late',
      ['begin read only', 'select 1', 'set transaction isolation level repeatable read', 'rollback'],
    ],
    ['an empty transaction', ['begin', 'commit', 'start transaction', 'end', 'begin', 'abort', 'commit']],
    [
      'a chained transaction',
      ['begin isolation level repeatable read', 'commit and chain', 'show transaction_isolation', 'rollback'],
    ],
    ['a failed first statement', ['begin', 'selec 1', 'select 1', 'commit', 'select 1']],
    ['BEGIN inside a transaction', ['begin', 'begin', 'commit', 'select 1']],
    ['extended', ['!begin', '!select count(*) from t', '!commit', '!begin', '!rollback']],
    ['a held cursor', [HOLD, 'begin read only', 'fetch 1 from c', 'rollback']],
    ['a held cursor, extended', [`!${HOLD}`, '!begin read only', '!fetch 1 from c', 'rollback']],
    ['a statement created by PREPARE', ['prepare p as select 7', 'begin read only', 'execute p', 'rollback']],
    [
      'a statement created by PREPARE, with default_transaction_read_only',
      ['prepare p as select 7', 'set default_transaction_read_only = on', 'begin', 'execute p', 'rollback'],
    ],
    ['a lock', ['select pg_try_advisory_lock(71)', 'begin read only', 'select pg_advisory_unlock(71)', 'commit']],
    ['a temporary table', ['create temp table tt as select 3 as x', 'begin read only', 'select x from tt', 'rollback']],
    ['PREPARE within', ['begin read only', 'prepare q as select 9', 'commit', 'execute q']],
    [
      'a held cursor declared inside the transaction',
      ['begin read only', 'declare d cursor with hold for select 4', 'commit', 'fetch 1 from d'],
    ],
    [
      'an unlogged table',
      ['begin read only', 'select count(*) from t', 'select x from quick', 'select count(*) from t', 'commit'],
    ],
    [
      'a first read that is known to be quick',
      [...Array<string>(6).fill('select 6 as n'), 'begin read only', 'select 6 as n', 'commit'],
    ],
    ['a volatile function', ['begin read only', 'select 1', 'select one()', 'commit', 'select 1', 'select 2']],
    ['a DO block', ['begin read only', 'select 1', 'do $$ begin perform 1; end $$', 'commit', 'select 1']],
    ['a syntax error', ['begin read only', 'select 1', 'selec 1', 'rollback', 'select 1', 'select 2']],
    [
      'a savepoint before the primary is needed',
      ['begin read only', 'savepoint a', 'select 1 / 0', 'rollback to a', 'select one()', 'commit'],
    ],
    ['an error with COMMIT', ['begin read only', 'select 1 / 0; commit', 'select 1', 'rollback', 'select 1']],
    [
      'a setting that moves with the transaction',
      [
        'begin read only',
        "set local work_mem = '7MB'",
        'select 1',
        'select one()',
        'show work_mem',
        'commit',
        'show work_mem',
      ],
    ],
    ["lastval(), which must not return another client's value", ['begin', 'select 1', 'select lastval()', 'rollback']],
    [
      'a setting that outlasts the transaction',
      ['begin read only', "set work_mem = '6MB'", 'select 1', 'select one()', 'commit', 'show work_mem'],
    ],
  ])('%s', async (_, statements) => {
    const { router, plain } = await runRoutedAndDirect(fixture, statements);
    expect(router).toEqual(plain);
  });

  test('an error from the router itself aborts the transaction', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (77)']);
    expect(await runStatements(c, ["set understudy.consistency = 'no such level'", 'select 1'])).toEqual([
      expect.stringMatching(/^22023 .* E$/),
      expect.stringMatching(/^25P02 .* E$/),
    ]);
    expect(await runStatements(c, ['commit', 'select count(*)::int from t where i = 77'])).toEqual([
      'ROLLBACK [] I',
      'SELECT [[0]] I',
    ]);
  });
});

test('a snapshot exported by one transaction can be imported by others', async () => {
  for (const begin of ['begin isolation level repeatable read', 'begin isolation level repeatable read read only']) {
    const lead = await connectClient(fixture);
    await lead.query(begin);
    const snapshot = (await lead.query('select pg_export_snapshot() as s')).rows[0]?.s;
    for (let i = 0; i < 3; i++) {
      const worker = await connectClient(fixture);
      await worker.query('begin isolation level repeatable read read only');
      await worker.query(`set transaction snapshot '${snapshot}'`);
      await worker.query('select count(*) from t');
      await worker.query('commit');
    }
    await lead.query('commit');
  }
});

test('BEGIN needs no server, because it is sent with the first statement', async () => {
  const c = await connectClient(fixture);
  const fullTopology = fixture.topology.current();
  fixture.topology.set({ ...fullTopology, primary: { kind: 'absent', reason: 'for this test' } });
  expect(await runStatements(c, ['begin', 'commit', 'begin'])).toEqual(['BEGIN [] T', 'COMMIT [] I', 'BEGIN [] T']);
  const written = runStatements(c, ['insert into t values (5)', 'rollback']);
  fixture.topology.set(fullTopology);
  expect(await written).toEqual(['INSERT [] T', 'ROLLBACK [] I']);
});

describe('a read-only transaction whose replica is lost', () => {
  const dropReplicaBriefly = async (): Promise<void> => {
    const fullTopology = fixture.topology.current();
    fixture.topology.set({ ...fullTopology, primary: { kind: 'absent', reason: 'an election' }, replicas: [] });
    fixture.topology.set(fullTopology);
  };

  async function loseReplicaAt(level: string) {
    const c = await connectClient(fixture);
    await runStatements(c, [`begin isolation level ${level} read only`, 'savepoint a', 'select i from t order by i']);
    expect(await lastRoute(c)).toMatch(/^n2/);
    await dropReplicaBriefly();
    return c;
  }
  const failureFor = (reason: string) => ({ code: '40001', detail: expect.stringContaining(reason) });

  test('with the same results at read committed continues', async () => {
    const c = await loseReplicaAt('read committed');
    expect(await runStatements(c, ['select 4', 'commit'])).toEqual(['SELECT [[4]] T', 'COMMIT [] I']);
  });

  test('with the same results at repeatable read has lost its snapshot', async () => {
    const c = await loseReplicaAt('repeatable read');
    await expect(c.query('select 4')).rejects.toMatchObject({ ...failureFor('snapshot'), code: '57P01' });
    await expect(c.query('commit')).rejects.toMatchObject(failureFor('snapshot'));
    expect((await c.query('select 5 as n')).rows).toEqual([{ n: 5 }]);
  });

  test('fails with 40001 if the replay returns different results', async () => {
    const [c, other] = [await connectClient(fixture), await connectDirectly(fixture)];
    await runStatements(c, ['begin isolation level repeatable read read only', 'select count(*) from t']);
    await other.query('insert into t values (6)');
    await dropReplicaBriefly();
    const ready = once(c, 'drain');
    await expect(c.query('select 4')).rejects.toMatchObject(failureFor('statement 1 '));
    await ready;
    expect(await runStatements(c, ['select 5', 'rollback', 'select 6'])).toEqual([
      expect.stringMatching(/^40001 .* E$/),
      'ROLLBACK [] I',
      'SELECT [[6]] I',
    ]);
  });
});

test('no statement of a transaction runs if its BEGIN fails', async () => {
  // A standby refuses to begin a read-write transaction. The statement sent right behind BEGIN must not run in
  // autocommit mode.
  const [replica] = fixture.replicas;
  const c = await connectDirectly(fixture, { port: replica?.spec.settings.port ?? 0 });
  await expect(c.query('begin read write')).rejects.toMatchObject({ code: '0A000' });
  const fullTopology = fixture.topology.current();
  const asPrimary = {
    id: 'n9',
    host: '127.0.0.1',
    port: replica?.spec.settings.port ?? 0,
    timeline: 1,
    weight: 100,
    zone: null,
  };
  fixture.topology.set({ ...fullTopology, term: 2, primary: { kind: 'open', server: asPrimary }, replicas: [] });
  const routed = await connectClient(fixture);
  expect(await runStatements(routed, ['begin read write', 'select 1', 'rollback'])).toEqual([
    'BEGIN [] T',
    expect.stringMatching(/^0A000 .* I$/),
    expect.stringMatching(/^ROLLBACK \[\] I$/),
  ]);
  fixture.topology.set({ ...fullTopology, term: 3 });
  await until('the primary serves again', async () => (await routed.query('select 1')).rows.length === 1);
});
