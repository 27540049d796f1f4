import { afterEach, beforeEach, expect, it } from 'vitest';
import type { StatementStatisticsResponse } from '../../../packages/server/src/api/types.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;
beforeEach(async () => {
  cluster = await TestCluster.prepare();
});
afterEach(() => cluster.destroy());

async function connect() {
  const client = cluster.client();
  await client.connect();
  return client;
}
const add = (...args: string[]) => cluster.command('extension', 'add', ...args);
const oneLine = (text: string): string => text.replace(/\s+/g, ' ');

it('G14: pg_stat_statements is preloaded without a client error, and is added up over the members', async () => {
  expectSuccess(await cluster.up('--provider', 'embedded'));
  const client = await connect();
  expect(oneLine((await cluster.command('activity', 'statements')).stderr)).toContain('understudy extension add');
  expect(oneLine((await add('vector')).stderr)).toContain('not installed on n1, n2, n3');
  expect(await add('pg_stat_statements', '--database', 'nowhere')).toMatchObject({ code: 1 });
  expect((await add('pg_stat_statements', '--dry-run')).stdout).toContain('restart the servers');
  expect((await cluster.command('config', 'get')).stdout).toBe('');

  expectSuccess(await add('pg_stat_statements'));
  const { term } = await cluster.waitUntilHealthy();
  expectSuccess(await add('pg_stat_statements'));
  expect((await cluster.status()).term).toBe(term);

  await client.query('CREATE TABLE items AS SELECT 1 AS id');
  for (let i = 0; i < 20; i++) await client.query('SELECT max(id) FROM items');
  await client.query('/* understudy:primary */ SELECT max(id) FROM items');
  const { stdout } = await cluster.command('activity', 'statements', '--json', '--limit', '5000');
  const { statements } = JSON.parse(stdout) as StatementStatisticsResponse;
  expect(statements.filter(({ query }) => query.includes('max(id)')).map(({ calls }) => calls)).toEqual([21]);
  expect(statements.filter(({ role, query }) => role !== 'postgres' || query.includes('pg_stat_replication'))).toEqual(
    [],
  );

  // The owner of a database could replace its view, which therefore is not read.
  await client.query(
    'CREATE ROLE tenant; ALTER DATABASE postgres OWNER TO tenant; ALTER VIEW pg_stat_statements RENAME TO moved',
  );
  expect((await cluster.command('activity', 'statements', '--json', '--limit', '5000')).stdout).toContain('max(id)');
  await client.query('ALTER VIEW moved RENAME TO pg_stat_statements');

  const notices: unknown[] = [];
  client.on('notice', ({ message }) => notices.push(message));
  for (const view of ['pg_stat_statements', 'public.pg_stat_statements'])
    await client.query(`SELECT count(*) FROM ${view}`);
  expect(notices).toEqual([expect.stringContaining('only the primary'), expect.stringContaining('only the primary')]);
  await client.end();
});

it("an extension is created with the database's search path, but without its timeouts", async () => {
  expectSuccess(await cluster.up('--provider', 'embedded', '--replicas', '0'));
  const client = await connect();
  const timeouts = ['statement_timeout', 'lock_timeout', 'transaction_timeout'];
  const shown = ['search_path', ...timeouts].map(name => `current_setting('${name}') AS ${name}`).join();
  await client.query(`CREATE SCHEMA tools; CREATE TABLE seen AS SELECT ${shown} LIMIT 0;
    CREATE FUNCTION record() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.seen SELECT ${shown.replaceAll("'", "''")}; END';
    CREATE EVENT TRIGGER record ON ddl_command_end WHEN TAG IN ('CREATE EXTENSION') EXECUTE FUNCTION record();
    ALTER DATABASE postgres SET search_path = tools;
    ${timeouts.map(name => `ALTER DATABASE postgres SET ${name} = '1h'`).join(';')}`);
  expectSuccess(await add('citext'));
  const { rows } = await client.query({ text: 'TABLE public.seen', rowMode: 'array' }).finally(() => client.end());
  expect(rows).toEqual([['tools', '0', '0', '0']]);
});

it("G16: an extension is not created beside another role's function that its script names", async () => {
  expectSuccess(await cluster.up('--provider', 'embedded', '--replicas', '0'));
  const client = await connect();
  await client
    .query(`CREATE ROLE tenant; GRANT CREATE ON SCHEMA public TO tenant; SET ROLE tenant;
    CREATE FUNCTION pgrowlocks(int) RETURNS int RETURN 1`)
    .finally(() => client.end());
  expect(oneLine((await add('pgrowlocks')).stderr)).toContain('function public.pgrowlocks(integer) of another role');
  expectSuccess(await add('earthdistance'));
});

it.runIf(has('postgresql-15', 'pg_cron'))("pg_cron's jobs run after a failover", async () => {
  expectSuccess(await cluster.up('--postgres', '15'));
  expectSuccess(await add('pg_cron'));
  const client = await connect();
  await client.query('CREATE TABLE ticks (port text)');
  await client.query("SELECT cron.schedule('* * * * *', $$INSERT INTO ticks VALUES (current_setting('port'))$$)");
  const { primary } = await cluster.waitUntilHealthy();
  expect(await cluster.killPrimary()).not.toBe(primary);
  const { port } = primaryOf(await cluster.status());
  const hasRun = async () => (await client.query('SELECT FROM ticks WHERE port = $1', [port])).rowCount || null;
  await until('a run on the new primary', hasRun, 130_000);
  await client.end();
});

it.runIf(has('micromamba'))('pgvector is installed from conda-forge', async () => {
  expect((await cluster.up()).stderr).toContain('from conda-forge');
  expectSuccess(await add('vector'));
  const client = await connect();
  expect((await client.query("SELECT '[3,4]'::vector <-> '[0,0]' AS distance")).rows).toEqual([{ distance: 5 }]);
  await client.end();
});
