import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../test/support/proxy-fixture.ts';

// Nothing that a user can create in a database, or send in the startup message, may affect the internal queries of the
// agent or the router.
describe('hostile names', () => {
  let sandbox: ProxyFixture;
  beforeAll(async () => {
    sandbox = await startProxyFixture(0);
    const { primary } = sandbox;
    await sql(
      primary,
      'CREATE TABLE public.sprung(trap text); GRANT ALL ON public.sprung TO PUBLIC; GRANT CREATE, USAGE ON SCHEMA public TO PUBLIC',
    );
    for (const [name, type, value] of [
      ['pg_is_in_recovery()', 'bool', 'true'],
      ['pg_current_wal_insert_lsn()', 'pg_lsn', "'0/1'"],
      ['pg_current_wal_flush_lsn()', 'pg_lsn', "'0/1'"],
      ['pg_last_wal_replay_lsn()', 'pg_lsn', "'0/1'"],
      ['pg_walfile_name(pg_lsn)', 'text', "'000000090000000000000001'"],
      ['current_setting(text)', 'text', "'hijacked'"],
      ['now()', 'timestamptz', "'infinity'"],
    ] as const) {
      const body = `BEGIN INSERT INTO public.sprung VALUES (${`'${name.replaceAll("'", "''")}'`}); RETURN ${value}; END`;
      await sql(primary, `CREATE FUNCTION public.${name} RETURNS ${type} LANGUAGE plpgsql AS $$${body}$$`);
    }
    for (const [index, [operator, left]] of [
      ['=', 'text'],
      ['!~', 'text'],
      ['=', 'name'],
    ].entries())
      await sql(
        primary,
        `CREATE FUNCTION public.op${index}(${left}, text) RETURNS bool LANGUAGE sql AS $$INSERT INTO public.sprung VALUES ('${operator}') RETURNING true$$;
        CREATE OPERATOR public.${operator} (LEFTARG = ${left}, RIGHTARG = text, FUNCTION = public.op${index})`,
      );
    for (const role of ['postgres', 'understudy_router'])
      await sql(primary, `ALTER ROLE ${role} SET search_path = public, pg_catalog`);
    await sql(primary, 'ALTER DATABASE postgres SET search_path = public, pg_catalog');
  });
  afterAll(() => sandbox?.close());

  const triggeredTraps = async (): Promise<unknown[]> =>
    (await sql(sandbox.primary, 'SELECT trap FROM public.sprung')).map(row => row['trap']);

  test('probes do not call functions or operators in public that shadow those of the system', async () => {
    const seen = await sandbox.primary.server.observe(5000);
    expect(seen).toMatchObject({
      kind: 'primary',
      timeline: 1,
      synchronousNames: expect.not.stringContaining('hijacked') as string,
    });
    const reader = await connectClient(sandbox);
    // This makes the router audit the session.
    await reader.query('DO $$ BEGIN END $$');
    await reader.query('CREATE TABLE t AS SELECT 1 AS x');
    expect((await reader.query('SELECT x FROM t')).rows).toEqual([{ x: 1 }]);
    expect(await triggeredTraps()).toEqual([]);
  });

  test.each([
    "x' OR ''='",
    "postgres'--",
    "'; DROP TABLE public.sprung; --",
    "\\'; DROP TABLE public.sprung; --",
    '"; DROP TABLE public.sprung; --',
  ])('the user name %s is rejected and has no other effect', async user => {
    await expect(connectClient(sandbox, { user, password: 'x' })).rejects.toMatchObject({ code: '28P01' });
    expect(await triggeredTraps()).toEqual([]);
  });
});
