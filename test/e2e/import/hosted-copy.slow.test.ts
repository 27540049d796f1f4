// `up --from` a server that is set up as hosting services do it: `postgres` is an ordinary role, and applications log
// in with it.

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { initializeDataDirectory } from '@understudy/postgres/datadir';
import { PostgresServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { clusterPaths } from '../../../packages/server/src/cluster-dir/paths.ts';
import { TestCluster } from '../../support/cluster.ts';
import { CREDENTIALS, createSandbox, type Sandbox } from '../../support/postgres-fixture.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const ROLES = `CREATE ROLE postgres LOGIN CREATEROLE CREATEDB PASSWORD 'pw'; CREATE ROLE staff; CREATE ROLE "Guest" NOINHERIT IN ROLE staff;
  CREATE ROLE migrator LOGIN BYPASSRLS PASSWORD 'pw' IN ROLE postgres, pg_monitor; CREATE ROLE newcomer LOGIN PASSWORD 'pw';
  CREATE ROLE copier LOGIN REPLICATION PASSWORD 'pw' IN ROLE pg_monitor; ALTER ROLE migrator REPLICATION;
  ALTER ROLE postgres SET work_mem = '5MB'; GRANT SET ON PARAMETER log_statement TO staff`;
/** The copy has all of this. */
const SCHEMA = `GRANT EXECUTE ON FUNCTION pg_ls_dir(text) TO staff; REVOKE EXECUTE ON FUNCTION pg_sleep(float8) FROM PUBLIC;
  CREATE EXTENSION citext; CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER other FOREIGN DATA WRAPPER wrapper;
  SET ROLE postgres;
  CREATE TABLE notes (tenant int PRIMARY KEY, id int GENERATED ALWAYS AS IDENTITY, system_user citext NOT NULL);
  INSERT INTO notes (tenant, system_user) SELECT generate_series(1, 3), 'a';
  ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY, ADD CHECK (tenant > 1) NOT VALID;
  CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant')::int);
  GRANT SELECT (system_user), INSERT ON notes TO staff WITH GRANT OPTION;
  CREATE VIEW shown WITH (security_barrier) AS TABLE notes; CREATE TYPE span AS RANGE (subtype = float8);
  CREATE TABLE parts (id int PRIMARY KEY REFERENCES notes) PARTITION BY RANGE (id); CREATE INDEX ON parts (abs(id));
  CREATE TABLE rest PARTITION OF parts DEFAULT; REVOKE DELETE ON rest FROM postgres;
  CREATE FUNCTION secret() RETURNS int SECURITY DEFINER RETURN 1; REVOKE ALL ON FUNCTION secret FROM PUBLIC;
  ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO "Guest"; SELECT lo_create(7000); GRANT SELECT ON LARGE OBJECT 7000 TO staff`;
/** A dump omits this. */
const UNDUMPED = `CREATE USER MAPPING FOR staff SERVER other OPTIONS (password 'hidden');
  SET ROLE postgres; CREATE EXTENSION seg`;

/** A hosting service does not show its pg_hba.conf. */
const NO_RULES = ['--access-rules', 'none'];

async function query(url: string, text: string): Promise<unknown[]> {
  const client = new pg.Client(url);
  await client.connect();
  const results = await client.query({ text, rowMode: 'array' }).finally(() => client.end());
  return [results].flat().at(-1)!.rows.flat();
}

const withLogin = (url: string, username: string, pathname = '/shop'): string =>
  Object.assign(new URL(url), { username, password: 'pw', pathname }).href;

describe.runIf(has('postgresql-15'))('a copy of a hosted database', () => {
  let sandbox: Sandbox;
  let server: PostgresServer;
  let admin: string;

  beforeAll(async () => {
    sandbox = await createSandbox('system');
    const { spec } = await sandbox.member('hosted');
    const credentials = { ...CREDENTIALS, superuserRole: 'provider', superuser: 'pw' };
    await initializeDataDirectory({ ...spec, credentials });
    server = new PostgresServer({ ...spec, credentials }, () => undefined);
    await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await server.waitUntilReady(60_000);
    admin = withLogin(`postgresql://127.0.0.1:${spec.settings.port}`, 'provider');
    for (const text of [ROLES, 'CREATE DATABASE shop OWNER postgres'])
      await query(withLogin(admin, 'provider', '/postgres'), text);
    for (const text of [SCHEMA, UNDUMPED]) await query(admin, text);
    await query(withLogin(admin, 'provider', '/template1'), 'CREATE TABLE inherited ()');
  });
  afterAll(async () => {
    await server?.fence();
    await sandbox?.close();
  });

  async function prepare(): Promise<TestCluster> {
    const cluster = await TestCluster.prepare();
    onTestFinished(() => cluster.destroy());
    return cluster;
  }

  /** Gives `postgres` its password through the cluster's superuser, and reads as one tenant. */
  async function expectRowSecurity(cluster: TestCluster): Promise<void> {
    const url = (await cluster.command('url')).stdout.trim();
    expect(await query(url, "ALTER ROLE postgres PASSWORD 'pw'; SELECT current_user")).toEqual(['understudy']);
    expect(await query(withLogin(url, 'postgres'), 'SET app.tenant = 1; SELECT tenant FROM notes')).toEqual([1]);
  }

  test('reports all obstacles together, and creates nothing', async () => {
    const cluster = await prepare();
    await query(admin, 'REVOKE CONNECT ON DATABASE postgres FROM PUBLIC');
    onTestFinished(async () => void (await query(admin, 'GRANT CONNECT ON DATABASE postgres TO PUBLIC')));
    const { code, stderr } = await cluster.up('--from', withLogin(admin, 'newcomer'), '--follow');
    expect(code).toBe(1);
    for (const obstacle of [
      /replication connection .* Give it REPLICATION/,
      /connect to the database postgres .* GRANT CONNECT/,
      /may not read .*public.notes .* pg_read_all_data/,
      /hide rows .* public.notes .* BYPASSRLS/,
      /large objects of postgres/,
      /does not own: .*public.rest/,
      /create a publication \(database shop\)/,
      /cannot read its pg_hba.conf .*`--access-rules/,
    ])
      expect(stderr).toMatch(obstacle);
    expect(existsSync(clusterPaths(cluster.data).members)).toBe(false);
  });

  test('G16: a logical copy names every difference before the cutover, and later ones at it', async () => {
    const cluster = await prepare();
    const { importCutoverFile, importDifferences } = clusterPaths(cluster.data);
    const differences = (): string[] =>
      readFileSync(importDifferences, 'utf8')
        .split('\n')
        // The versions of the extensions depend on the installations.
        .filter(line => line !== '' && !line.startsWith('extension citext'));
    const from = withLogin(admin, 'migrator');
    const up = cluster.up(
      '--replicas',
      '0',
      '--provider',
      'embedded',
      '--postgres',
      '18',
      '--from',
      from,
      '--follow',
      ...NO_RULES,
    );
    await Promise.race([up.then(expectSuccess), until('the copy', async () => existsSync(importCutoverFile))]);
    const early = differences();
    expect(early).toEqual([
      expect.stringMatching(/^extension seg \(database shop\): lost owner postgres/),
      'user mapping for staff on server other (database shop): lost its options (hidden from the role that copies)',
      'role postgres: lost the right to alter and grant roles without ADMIN OPTION',
      'role understudy: new',
      'table public.inherited (database template1): missing',
    ]);
    await query(admin, 'REVOKE TEMPORARY ON DATABASE shop FROM PUBLIC');
    const cutover = await cluster.command('cluster', 'finish-import');
    expectSuccess(cutover);
    expect(cutover.stderr).toContain('database shop: gained TEMPORARY for PUBLIC');
    const outcome = await up;
    expectSuccess(outcome);
    expect(differences()).toEqual([...early, 'database shop: gained TEMPORARY for PUBLIC']);
    expect(outcome.stderr).toMatch(/without their passwords.* postgres/);
    expect(outcome.stderr).toContain('table public.inherited (database template1): missing');
    await expectRowSecurity(cluster);
  });

  test('G16: `postgres` gains no rights in a physical copy, or in a restore of its backups', async () => {
    const [cluster, restored] = [await prepare(), await prepare()];
    const archive = join(restored.parent, 'archive');
    const options = ['--replicas', '0', '--provider', 'system'];
    const outcome = await cluster.up(
      ...options,
      '--from',
      withLogin(admin, 'copier'),
      '--backups-to',
      archive,
      ...NO_RULES,
    );
    expectSuccess(outcome);
    expect(outcome.stderr).toContain("This cluster's superuser is understudy");
    await expectRowSecurity(cluster);
    await cluster.waitForStatus('a backup', status => status.archive?.oldestAtMs != null);
    expectSuccess(await restored.up(...options, '--from', archive));
    await expectRowSecurity(restored);
  });
});
