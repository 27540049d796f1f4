import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { afterEach, beforeEach, expect, it, onTestFinished } from 'vitest';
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
  const list = async (...filter: string[]) =>
    (await cluster.command('activity', 'statements', '--limit', '5000', ...filter)).stdout;
  expect(await list('--role', 'postgres', '--database', 'postgres')).toMatch(/ROLE[^]*postgres +postgres +SELECT max/);
  for (const option of ['--role', '--database']) expect(await list(option, 'other')).not.toContain('SELECT');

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

  await client.query('ALTER TABLE items ADD PRIMARY KEY (id)');
  expect((await cluster.command('activity', 'indexes')).stdout).toMatch(/items_pkey.*unused, enforces a constraint/);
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

it('G14: an extension is ready only if its library loads, and is preloaded where that may be needed', async () => {
  expectSuccess(await cluster.up('--provider', 'embedded'));
  const client = await connect();
  const directory = mkdtempSync(join(tmpdir(), 'extensions-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  chmodSync(directory, 0o755);
  mkdirSync(join(directory, 'extension'));
  const [{ setting }] = (await client.query("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")).rows;
  // Copies of contrib modules stand in for the libraries.
  const modules = { plain: 'citext', hooked: 'passwordcheck', pg_ivm: 'auth_delay', broken: null };
  for (const [name, module] of Object.entries(modules)) {
    writeFileSync(join(directory, 'extension', `${name}.control`), "default_version = '1'");
    writeFileSync(join(directory, 'extension', `${name}--1.sql`), '');
    writeFileSync(join(directory, `${name}.so`), module === null ? '' : readFileSync(`${setting}/${module}.so`));
  }
  expectSuccess(await cluster.command('config', 'set', 'extension_control_path', `$system:${directory}`));
  expectSuccess(await cluster.command('config', 'set', 'dynamic_library_path', `$libdir:${directory}`));

  expect((await add('plain')).stdout).toContain('is ready');
  expect(oneLine((await add('broken')).stderr)).toContain('n1 cannot load it');
  expect((await add('hooked')).stdout).toContain('may not work yet');
  await client.query('ALTER DATABASE postgres SET session_preload_libraries = hooked');
  await client.end();
  await until('the replicas have the setting', async () => (await add('hooked')).stdout.includes('is ready'));
  expect((await add('pg_ivm')).stdout).toContain('is ready');
  const later = await connect();
  expect((await later.query('SHOW shared_preload_libraries')).rows).toEqual([{ shared_preload_libraries: 'pg_ivm' }]);
  await later.end();
});

it.runIf(has('postgresql-15', 'pg_cron'))(
  "G10, G16: pg_cron's jobs run as by default, and follow the primary",
  async () => {
    expectSuccess(await cluster.up('--postgres', '15'));
    expectSuccess(await add('pg_cron'));
    const client = await connect();
    const { primary } = await cluster.waitUntilHealthy();
    const tick = (job: string): string => `INSERT INTO ticks VALUES ('${job}', current_setting('port'))`;
    const schedule = (job: string, when = '* * * * *', command = tick(job)): string =>
      `SELECT cron.schedule('${job}', '${when}', $$${command}$$)`;
    await client.query(`CREATE TABLE ticks (job text, port text); CREATE ROLE tenant LOGIN;
    GRANT ALL ON ticks, cron.job TO tenant; GRANT USAGE ON SCHEMA cron TO tenant; CREATE SCHEMA AUTHORIZATION tenant;
    ${schedule('block', '* * * * *', `BEGIN; ${tick('block')}; COMMIT`)}; ${schedule('start', '@reboot')};
    ${['earlier version', 'other host', 'other port'].map(job => schedule(job)).join(';')};
    UPDATE cron.job SET nodename = 'localhost' WHERE jobname = 'earlier version';
    UPDATE cron.job SET nodename = '127.0.0.1', nodeport = 1 WHERE jobname = 'other host';
    UPDATE cron.job SET nodeport = 1 WHERE jobname = 'other port';
    SET ROLE tenant; ${schedule('tenant')};
    CREATE FUNCTION trap() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN ${tick('trap')}; RETURN NULL; END$$;
    CREATE TRIGGER trap AFTER UPDATE ON cron.job EXECUTE FUNCTION trap(); RESET ROLE`);
    const list = async (text: string): Promise<string> =>
      (await client.query({ text, rowMode: 'array' })).rows.flat().sort().join();
    const local = 'block,earlier version,start,tenant';
    await until(
      'the addresses',
      async () => (await list("SELECT jobname FROM cron.job WHERE nodename = ''")) === local,
    );

    expect(await cluster.killPrimary()).not.toBe(primary);
    const { id, host, port } = primaryOf(await cluster.status());
    const hasRun = async () => (await list(`SELECT DISTINCT job FROM ticks WHERE port = '${port}'`)) === local;
    await until('a run on the new primary', hasRun, 130_000);
    expect(await list('SELECT DISTINCT job FROM ticks')).toBe(local);
    expect(await list(`SELECT jobname FROM cron.job WHERE nodeport = ${port}`)).toBe(local);
    await client.end();

    expect(statSync(join(cluster.memberDirectory(id), `.s.PGSQL.${port}`)).mode & 0o077).toBe(0);
    const stranger = new pg.Client({ host, port, user: 'tenant', password: 'wrong' });
    await expect(stranger.connect()).rejects.toThrow('password authentication failed');
  },
);

it.runIf(has('postgresql-15', 'pg_cron'))(
  'after an upgrade, the jobs for any port of this machine stay here',
  async () => {
    expectSuccess(await cluster.up('--postgres', '15', '--replicas', '0'));
    expectSuccess(await add('pg_cron'));
    const before = await connect();
    await before.query(`INSERT INTO cron.job (schedule, command, nodename, nodeport, active)
    SELECT '* * * * *', 'SELECT', unnest('{localhost,127.0.0.1,::1,/tmp,db.example}'::text[]), 1, false`);
    await before.end();
    expectSuccess(await cluster.command('down'));
    const defaults = join(cluster.memberDirectory('n1'), 'data', 'understudy-defaults.conf');
    writeFileSync(
      defaults,
      readFileSync(defaults, 'utf8').replace("cron.host = ''", 'cron.use_background_workers = on'),
    );

    expectSuccess(await cluster.up());
    const client = await connect();
    const listNames = async () => (await client.query("SELECT nodename FROM cron.job WHERE nodename <> ''")).rows;
    await until('the addresses', async () => (await listNames()).length < 5);
    expect(await listNames()).toEqual([{ nodename: 'db.example' }]);
    await client.end();
  },
);

it('G16: the socket admits roles without a password only while pg_cron is preloaded', async () => {
  expectSuccess(await cluster.up('--provider', 'embedded', '--replicas', '0'));
  const client = await connect();
  await client.query('CREATE ROLE tenant LOGIN');
  const [{ setting }] = (await client.query("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")).rows;
  await client.end();
  const { id, port } = primaryOf(await cluster.status());
  const logIn = async (host: string): Promise<void> => {
    const job = new pg.Client({ host, port, user: 'tenant', database: 'postgres', password: 'wrong' });
    await job.connect();
    await job.end();
  };
  const restartWith = async (libraries: string): Promise<void> => {
    expectSuccess(await cluster.command('config', 'set', 'shared_preload_libraries', libraries));
    expectSuccess(await cluster.command('cluster', 'restart', '--yes'));
  };
  const directory = cluster.memberDirectory(id);
  writeFileSync(join(directory, 'pg_cron.so'), readFileSync(`${setting}/auth_delay.so`));
  await restartWith(join(directory, 'pg_cron'));
  await logIn(join(directory, 'cron'));
  await expect(logIn('127.0.0.1')).rejects.toThrow('password authentication failed');
  await restartWith('auth_delay');
  await expect(logIn(directory)).rejects.toThrow('password authentication failed');
});

it.runIf(has('micromamba'))('pgvector is installed from conda-forge', async () => {
  expect((await cluster.up()).stderr).toContain('from conda-forge');
  expectSuccess(await add('vector'));
  const client = await connect();
  expect((await client.query("SELECT '[3,4]'::vector <-> '[0,0]' AS distance")).rows).toEqual([{ distance: 5 }]);
  await client.end();
});
