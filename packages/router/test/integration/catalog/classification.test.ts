import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyOn,
  startTestCluster,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

/**
 * `k.write` logs the application name of its caller; `k.mine` counts the log entries of the session's own application
 * name.
 */
const COMMON = `
  CREATE SCHEMA k;
  CREATE TABLE k.log (who text);
  CREATE TABLE k.t (a int, b text);
  INSERT INTO k.t VALUES (1, 'x'), (2, 'y');
  CREATE FUNCTION k.write() RETURNS int LANGUAGE sql AS $$ INSERT INTO k.log VALUES (current_setting('application_name')) RETURNING 1 $$;
  CREATE FUNCTION k.mine() RETURNS bigint STABLE LANGUAGE sql AS $$ SELECT count(*) FROM k.log WHERE who = current_setting('application_name') $$;
  CREATE FUNCTION k.keep(text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('k.kept', $1, false); RETURN $1; END $$;
  CREATE FUNCTION k.kept() RETURNS text STABLE LANGUAGE sql AS $$ SELECT coalesce(nullif(current_setting('k.kept', true), ''), 'nothing') $$;`;

const COUNT_OWN_WRITES = 'SELECT k.mine()';
const READ_SETTING = 'SELECT k.kept()';

/**
 * Side effects that are not visible in a statement's text. Each case has the DDL that sets it up, and statements whose
 * results must match those of a plain server.
 */
const KINDS: readonly (readonly [kind: string, definition: string, ...statements: string[]])[] = [
  [
    'a view over a view',
    'CREATE VIEW k.v1 AS SELECT k.write() AS n; CREATE VIEW k.v2 AS TABLE k.v1',
    'SELECT * FROM k.v2',
    COUNT_OWN_WRITES,
  ],
  ['a view, in a transaction', '', 'BEGIN', 'SELECT * FROM k.v2', 'COMMIT', COUNT_OWN_WRITES],
  [
    'a view, by a cursor',
    '',
    'BEGIN',
    'DECLARE c CURSOR FOR SELECT * FROM k.v2',
    'FETCH ALL FROM c',
    'COMMIT',
    COUNT_OWN_WRITES,
  ],
  ['a view, by COPY', '', 'COPY (SELECT * FROM k.v2) TO STDOUT', COUNT_OWN_WRITES],
  [
    'a policy',
    `CREATE TABLE k.p (a int); INSERT INTO k.p VALUES (1); ALTER TABLE k.p ENABLE ROW LEVEL SECURITY; CREATE POLICY x ON k.p USING (k.write() > 0);
     CREATE ROLE k_user; GRANT ALL ON SCHEMA k TO k_user; GRANT ALL ON ALL TABLES IN SCHEMA k TO k_user`,
    'SET ROLE k_user',
    'SELECT * FROM k.p',
    COUNT_OWN_WRITES,
  ],
  [
    'an operator',
    'CREATE FUNCTION k.same(int, int) RETURNS bool LANGUAGE sql AS $$ SELECT k.write() > 0 $$; CREATE OPERATOR k.=== (LEFTARG = int, RIGHTARG = int, FUNCTION = k.same)',
    'SELECT 1 OPERATOR(k.===) 2',
    COUNT_OWN_WRITES,
  ],
  [
    'an explicit cast',
    'CREATE TYPE k.c AS (a int); CREATE FUNCTION k.to_c(int) RETURNS k.c LANGUAGE sql AS $$ SELECT ROW(k.write())::k.c $$; CREATE CAST (int AS k.c) WITH FUNCTION k.to_c',
    'SELECT 5::k.c',
    COUNT_OWN_WRITES,
  ],
  [
    'an implicit cast',
    `CREATE TYPE k.d AS (a int); CREATE TABLE k.of_d (d k.d); INSERT INTO k.of_d VALUES (ROW(1)::k.d);
     CREATE FUNCTION k.of(k.d) RETURNS int LANGUAGE sql AS $$ SELECT k.write() $$; CREATE CAST (k.d AS int) WITH FUNCTION k.of AS IMPLICIT`,
    'SELECT d + 1 FROM k.of_d',
    COUNT_OWN_WRITES,
  ],
  [
    'the check of a domain',
    'CREATE FUNCTION k.checked(int) RETURNS bool LANGUAGE sql AS $$ SELECT k.write() > 0 $$; CREATE DOMAIN k.dom AS int CHECK (k.checked(VALUE)); CREATE TYPE k.rec AS (x k.dom)',
    'SELECT 5::k.dom',
    `SELECT * FROM json_populate_record(NULL::k.rec, '{"x": 4}')`,
    COUNT_OWN_WRITES,
  ],
  [
    'a function wrongly declared STABLE',
    'CREATE FUNCTION k.liar() RETURNS int STABLE SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN RETURN k.write(); END $$',
    'SELECT k.liar()',
    COUNT_OWN_WRITES,
  ],
  [
    'a SQL-standard function body',
    'CREATE FUNCTION k.atomic() RETURNS int BEGIN ATOMIC SELECT k.write(); END',
    'SELECT * FROM k.atomic()',
    COUNT_OWN_WRITES,
  ],
  [
    'dynamic SQL',
    `CREATE FUNCTION k.made() RETURNS SETOF int STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN QUERY EXECUTE 'SELECT k.' || 'write()'; END $$`,
    'SELECT * FROM k.made()',
    COUNT_OWN_WRITES,
  ],
  [
    'an aggregate and a window function',
    'CREATE FUNCTION k.step(int, int) RETURNS int LANGUAGE sql AS $$ SELECT k.write() + $1 + $2 $$; CREATE AGGREGATE k.total(int) (SFUNC = k.step, STYPE = int, INITCOND = 0)',
    'SELECT k.total(a) FROM k.t',
    'SELECT k.total(a) OVER (ORDER BY a) FROM k.t',
    COUNT_OWN_WRITES,
  ],
  [
    'a function called like a column',
    'CREATE FUNCTION k.noted(k.t) RETURNS int LANGUAGE sql AS $$ SELECT k.write() $$',
    'SET search_path = k',
    'SELECT t.noted, (t).noted FROM t',
    COUNT_OWN_WRITES,
  ],
  [
    'a sequence, as a relation, by a view and by a function',
    `CREATE SEQUENCE k.s; SELECT nextval('k.s'); CREATE VIEW k.of_s AS SELECT last_value FROM k.s;
     CREATE FUNCTION k.last() RETURNS bigint STABLE LANGUAGE sql AS $$ SELECT last_value FROM k.s $$`,
    'SELECT last_value FROM k.s',
    'SELECT * FROM k.of_s',
    'SELECT k.last()',
    "SELECT last_value FROM pg_sequences WHERE schemaname = 'k'",
  ],
  [
    'an unlogged partition',
    'CREATE TABLE k.parted (a int) PARTITION BY LIST (a); CREATE UNLOGGED TABLE k.part PARTITION OF k.parted FOR VALUES IN (1); INSERT INTO k.parted VALUES (1)',
    'SELECT * FROM k.parted',
  ],
  [
    'locks of the server, by a view, and one that a STABLE function takes',
    `CREATE VIEW k.locks AS SELECT mode FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
     CREATE FUNCTION k.lock() RETURNS bool STABLE LANGUAGE sql AS $$ SELECT pg_try_advisory_lock(42) $$`,
    'SELECT k.lock()',
    'SELECT * FROM k.locks',
    'SELECT pg_advisory_unlock(42)',
  ],
  [
    'a temporary table that a function creates, shadowing another table',
    `CREATE FUNCTION k.shadow() RETURNS void LANGUAGE plpgsql AS $$ BEGIN CREATE TEMP TABLE t AS SELECT 99 AS a; END $$`,
    'SET search_path = k',
    'SELECT shadow()',
    'SELECT a FROM t',
  ],
  [
    'the check of a domain, in the row of a table and in an array of rows',
    `CREATE DOMAIN k.kept_dom AS text CHECK (k.keep(VALUE) <> ''); CREATE TABLE k.of_dom (x k.kept_dom); CREATE TYPE k.kept_rec AS (x k.kept_dom);
     CREATE FUNCTION k.of_row(k.of_dom) RETURNS int LANGUAGE sql AS 'SELECT 1';
     CREATE FUNCTION k.of_rows(k.kept_rec[]) RETURNS int LANGUAGE sql AS 'SELECT 1'`,
    "SELECT k.of_row('(row)')",
    READ_SETTING,
    "SELECT k.of_rows('{(array)}')",
    READ_SETTING,
  ],
  [
    'a setting of the server, by a view',
    "CREATE VIEW k.server AS SELECT current_setting('Port') AS port",
    'SELECT * FROM k.server',
  ],
  [
    'a sequence, by a STABLE function of an extension',
    `CREATE FUNCTION k.extended() RETURNS bigint STABLE LANGUAGE sql AS $$ SELECT last_value FROM k.s $$;
     ALTER EXTENSION plpgsql ADD FUNCTION k.extended()`,
    'SELECT k.extended()',
  ],
  ['a setting, by a function', '', "SELECT k.keep('by a function')", READ_SETTING],
  [
    'a setting, by a function in a read-only transaction',
    '',
    'BEGIN READ ONLY',
    "SELECT k.keep('read only')",
    'COMMIT',
    READ_SETTING,
  ],
  [
    'a setting, by a rule',
    "CREATE TABLE k.r (a int); CREATE RULE r AS ON INSERT TO k.r DO ALSO SELECT k.keep('by a rule')",
    'INSERT INTO k.r VALUES (1)',
    READ_SETTING,
  ],
  [
    'a setting, by a default',
    "CREATE TABLE k.df (a int, b text DEFAULT k.keep('by a default'))",
    'INSERT INTO k.df (a) VALUES (1)',
    READ_SETTING,
  ],
  [
    'a setting, by a trigger',
    `CREATE TABLE k.tr (a int); CREATE FUNCTION k.fired() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM k.keep('by a trigger'); RETURN NEW; END $$;
     CREATE TRIGGER x BEFORE INSERT ON k.tr FOR EACH ROW EXECUTE FUNCTION k.fired()`,
    'INSERT INTO k.tr VALUES (1)',
    READ_SETTING,
  ],
  [
    'a setting, by a DO block',
    '',
    `DO $$ BEGIN PERFORM set_config('k.kept', 'by a block', false); END $$`,
    READ_SETTING,
  ],
];

describe('routing follows what a statement does indirectly, not only its text', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyOn(await startTestCluster(1, { max_prepared_transactions: '1' }), {
      poolSize: 2,
      freshWaitMs: 50,
    });
    await sql(fixture.primary, COMMON);
    for (const [, definition] of KINDS) if (definition !== '') await sql(fixture.primary, definition);
    directPort = fixture.primary.spec.settings.port;
    await until(
      'the replica has replayed the definitions',
      async () => (await sql(laggingReplica(), "SELECT to_regclass('k.tr') AS last"))[0]?.['last'],
    );
  });

  afterAll(() => fixture?.close());

  let directPort: number;
  const laggingReplica = (): TestMember => fixture.replicas[0] as TestMember;
  const resultOf = async (c: pg.Client, text: string): Promise<unknown> => {
    try {
      const { command, rows } = await c.query({ text, rowMode: 'array' });
      return [command, rows];
    } catch (error) {
      return (error as pg.DatabaseError).code;
    }
  };
  const runAllAndClose = async (c: pg.Client, statements: readonly string[]): Promise<unknown[]> => {
    const results: unknown[] = [];
    for (const text of statements) results.push([text, await resultOf(c, text)]);
    await c.end();
    return results;
  };

  describe('with a lagging replica', () => {
    beforeAll(() => sql(laggingReplica(), 'SELECT pg_wal_replay_pause()'));
    afterAll(() => sql(laggingReplica(), 'SELECT pg_wal_replay_resume()'));

    test.each(KINDS)('%s', async (kind, _definition, ...statements) => {
      const plain = await runAllAndClose(
        await connectClient(fixture, { port: directPort, application_name: `${kind} direct` }),
        statements,
      );
      const routed = await runAllAndClose(await connectClient(fixture, { application_name: kind }), statements);
      expect(routed).toEqual(plain);
      // The next client on the same backend must not see the setting.
      expect(await runAllAndClose(await connectClient(fixture), [READ_SETTING])).toEqual([
        [READ_SETTING, ['SELECT', [['nothing']]]],
      ]);
    });
  });

  test('a schema change that bypasses the router is detected', async () => {
    await sql(fixture.primary, 'CREATE VIEW k.changing AS SELECT 1 AS n');
    const c = await connectClient(fixture);
    const route = async (): Promise<string> => {
      await c.query('SELECT n FROM k.changing');
      return await lastRoute(c);
    };
    await until('a replica answers', async () => (await route()).startsWith('n2'));
    await sql(fixture.primary, 'CREATE OR REPLACE VIEW k.changing AS SELECT k.write() AS n');
    await until('the primary answers', async () => (await route()).includes('k.changing → k.write() → INSERT'));
  });

  test('a schema change through the router takes effect immediately, also for statements prepared earlier', async () => {
    const [one, other] = [await connectClient(fixture, { application_name: 'prepared' }), await connectClient(fixture)];
    await one.query('CREATE FUNCTION k.turn() RETURNS int LANGUAGE sql AS $$ SELECT 1 $$');
    const call = { name: 'kept', text: 'SELECT k.turn()' };
    await other.query(call);
    await one.query('CREATE OR REPLACE FUNCTION k.turn() RETURNS int LANGUAGE sql AS $$ SELECT k.write() $$');
    await other.query(call);
    expect(await lastRoute(other)).toMatch(/^n1/);
  });

  test.each([
    ['chained', 'COMMIT AND CHAIN', 'SELECT'],
    ['prepared', "PREPARE TRANSACTION 'k'", "COMMIT PREPARED 'k'"],
  ])('a schema change in a %s transaction takes effect immediately on commit', async (name, end, then) => {
    const [one, other] = [await connectClient(fixture), await connectClient(fixture)];
    const route = async (): Promise<string> => {
      await other.query(`SELECT k.${name}()`);
      return await lastRoute(other);
    };
    const onReplica = (): Promise<unknown> => until('a replica answers', async () => (await route()).startsWith('n2'));
    await one.query(`CREATE FUNCTION k.${name}() RETURNS bool RETURN true`);
    await onReplica();
    await one.query(`BEGIN; CREATE OR REPLACE FUNCTION k.${name}() RETURNS bool RETURN pg_try_advisory_xact_lock(7)`);
    await one.query(end);
    if (name !== 'chained') await onReplica();
    await one.query(then);
    expect(await route()).toMatch(/^n1/);
    await one.end();
  });
});
