// A copy of a server is the same database, or the import says what differs.

import { appendFileSync, existsSync } from 'node:fs';
import { join } from 'node:path';
import { makePrivateDirectory } from '@understudy/os';
import type { Endpoint } from '@understudy/postgres/client';
import { cloneServer } from '@understudy/postgres/datadir';
import {
  findLogicalCopyObstacles,
  findPgDumpDirectory,
  findPhysicalCopyObstacles,
  inspectServerAndInstallation,
} from '@understudy/postgres/external';
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import {
  CREDENTIALS,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { until } from '../../../../../test/support/wait.ts';
import {
  readSubscriptionProgress,
  restoreSubscriptionProgress,
} from '../../../../postgres/src/import/source-subscriptions.ts';
import { requestImportCutover } from '../../../src/cluster-dir/import-cutover-file.ts';
import { type ClusterPaths, clusterPaths } from '../../../src/cluster-dir/paths.ts';
import type { ProgressListener } from '../../../src/cluster-dir/progress.ts';
import { findOrInstallPostgres, UnfitInstallationError } from '../../../src/provision/binaries.ts';
import { inspectImportSource, planImport } from '../../../src/provision/import-checks.ts';
import { importExternalServer } from '../../../src/provision/import-server.ts';

const ACCESS = { declared: null, given: '', adminHosts: [], canRoutersLogInWithoutPassword: true };

const SETTINGS = ['timezone', 'datestyle', 'search_path', 'default_text_search_config', 'app.tenant'];
const SHOW_SETTINGS = `SELECT ${SETTINGS.map(name => `current_setting('${name}', true) AS "${name}"`).join()}`;
const UNLOGGED = `CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY, at timestamptz, doubled int GENERATED ALWAYS AS (id * 2) STORED, body text);
  INSERT INTO carts (at, body) SELECT '2020-03-04 05:06Z', repeat(E'a\\n', 500) FROM generate_series(1, 20000);
  CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'fired'; END $$;
  CREATE TRIGGER fail BEFORE INSERT ON carts FOR EACH ROW EXECUTE FUNCTION fail(); ALTER TABLE carts ENABLE ALWAYS TRIGGER fail`;
const SHOW_UNLOGGED = `SELECT md5(string_agg(c::text, '' ORDER BY id)), (SELECT last_value FROM carts_id_seq),
  (SELECT tgenabled FROM pg_trigger WHERE tgname = 'fail') FROM carts c`;

describe.runIf(has('postgresql-15'))('a copy of a server', () => {
  let sandboxes: { readonly system: Sandbox; readonly embedded: Sandbox };
  let old: TestMember;

  const endpointOf = ({ spec }: TestMember, user = 'postgres', password = CREDENTIALS.superuser): Endpoint => ({
    host: '127.0.0.1',
    port: spec.settings.port,
    database: 'postgres',
    user,
    password,
  });

  beforeEach(async () => {
    sandboxes = { system: await createSandbox('system'), embedded: await createSandbox('embedded') };
    old = await sandboxes.system.member('old');
    await startPrimary(old);
    await sql(old, 'CREATE DATABASE shop');
  });
  afterEach(async () => {
    for (const sandbox of Object.values(sandboxes)) await sandbox.close();
  });

  /** Copies the server and starts the copy. With `beforeSwitch`, follows the server, calls it, and cuts over. */
  async function copy(
    member: TestMember,
    beforeSwitch?: (paths: ClusterPaths) => Promise<unknown>,
    endpoint = endpointOf(old),
  ): Promise<string> {
    const paths = clusterPaths(`${member.spec.paths.memberDirectory}-cluster`);
    await makePrivateDirectory(null, paths.run);
    await makePrivateDirectory(member.spec.account, member.spec.paths.memberDirectory);
    const messages: string[] = [];
    const progress: ProgressListener = ({ message }) => messages.push(message);
    const context = { progress, paths, followsSource: beforeSwitch !== undefined, access: ACCESS };
    const source = await inspectImportSource(endpoint);
    const plan = await planImport(source, member.spec, {}, context);
    const cutOver = async (): Promise<void> => {
      await until('the copy follows', async () => existsSync(paths.importCutoverFile));
      await beforeSwitch?.(paths);
      requestImportCutover(paths, { command: 'switch', isDryRun: false });
    };
    await Promise.all([importExternalServer(member.spec, source, plan, context), beforeSwitch && cutOver()]);
    await member.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await member.server.waitUntilReady(60_000);
    return messages.join('\n');
  }

  /** Gives `old` a subscription in `shop`, and returns a function that inserts a row on the publisher. */
  async function subscribe(): Promise<(id: number) => Promise<unknown>> {
    const publisher = await sandboxes.system.member('publisher');
    await startPrimary(publisher);
    const table = 'CREATE TABLE prices (id int PRIMARY KEY)';
    await sql(publisher, `${table}; INSERT INTO prices VALUES (0); CREATE PUBLICATION p FOR TABLE prices`);
    await sql(old, table, 'shop');
    const conninfo = `host=127.0.0.1 port=${publisher.spec.settings.port} user=postgres dbname=postgres password=${CREDENTIALS.superuser}`;
    await sql(old, `CREATE SUBSCRIPTION s CONNECTION $$${conninfo}$$ PUBLICATION p`, 'shop');
    const isReady = "SELECT FROM pg_subscription_rel WHERE srsubstate = 'r'";
    await until('the initial sync', async () => (await sql(old, isReady, 'shop')).length > 0);
    return id => sql(publisher, `INSERT INTO prices VALUES (${id})`);
  }
  const waitForPrices = (member: TestMember, count: number): Promise<unknown> =>
    until(`${count} prices`, async () => (await sql(member, 'SELECT FROM prices', 'shop')).length === count);

  test.each([
    ['physical', 'system', false],
    ['physical', 'system', true],
    ['logical', 'embedded', false],
    ['logical', 'embedded', true],
  ] as const)(
    'keeps settings, unlogged rows and subscriptions (%s, %s, follows: %s)',
    async (_method, kind, follows) => {
      appendFileSync(join(old.spec.paths.dataDirectory, 'user.conf'), "datestyle = 'SQL, DMY'\napp.tenant = 'a''b'\n");
      await sql(old, "ALTER SYSTEM SET timezone = 'Asia/Tokyo'");
      await sql(old, 'ALTER SYSTEM SET search_path = public, other');
      await sql(old, "ALTER DATABASE postgres SET timezone = 'America/Lima'; SELECT pg_reload_conf()");
      await sql(old, "SET password_encryption = md5; CREATE ROLE legacy LOGIN PASSWORD 'x'");
      await sql(old, UNLOGGED, 'shop');
      const publish = await subscribe();
      await publish(1);
      await waitForPrices(old, 2);
      const member = await sandboxes[kind].member('new');
      const said = await copy(
        member,
        follows ? () => sql(old, "UPDATE carts SET body = 'late' WHERE id = 1", 'shop') : undefined,
      );
      expect(said).toMatch(/MD5 passwords .*legacy/);
      expect(said).toContain(follows ? 'disabled on both servers' : 'still enabled on the old server');
      for (const query of [SHOW_SETTINGS, SHOW_UNLOGGED])
        expect(await sql(member, query, 'shop')).toEqual(await sql(old, query, 'shop'));
      const replica = await sandboxes[kind].member('replica');
      const [{ id }] = (await sql(member, 'SELECT system_identifier AS id FROM pg_control_system()')) as [
        { id: string },
      ];
      await cloneServer(replica.spec, {
        source: { host: '127.0.0.1', port: member.spec.settings.port },
        systemId: id,
        slotName: null,
      });
      await replica.server.start({ role: 'replica', upstream: null });
      await replica.server.waitUntilReady(60_000);
      expect(await sql(replica, SHOW_SETTINGS, 'shop')).toEqual(await sql(old, SHOW_SETTINGS, 'shop'));
      // After a cutover, the old server must no longer take changes from the publisher, although it still runs.
      if (follows) expect(await sql(old, 'SELECT subenabled FROM pg_subscription')).toEqual([{ subenabled: false }]);
      else await old.server.stop(10_000);
      await publish(2);
      await sql(member, 'ALTER SUBSCRIPTION s ENABLE', 'shop');
      await waitForPrices(member, 3);
    },
  );

  test('enables the subscriptions of the old server again if the switch fails', async () => {
    await subscribe();
    // Only the cutover loads this row, and the newer version rejects it.
    await sql(old, "CREATE TABLE keyless (CHECK (version() ~ 'SQL 15')); INSERT INTO keyless DEFAULT VALUES");
    const said = await copy(await sandboxes.embedded.member('new'), async paths => {
      requestImportCutover(paths, { command: 'switch', isDryRun: false });
      await until('the refusal', () => existsSync(paths.importCutoverFile));
      expect(await sql(old, 'SELECT subenabled FROM pg_subscription')).toEqual([{ subenabled: true }]);
      await sql(old, 'DELETE FROM keyless');
    });
    expect(said).toMatch(/there was no cutover: .*keyless_check/);
  });

  test('a subscription that has advanced during a dump cannot be enabled', async () => {
    const publish = await subscribe();
    const shop = { ...endpointOf(old), database: 'shop' };
    const before = await readSubscriptionProgress(shop);
    await publish(1);
    await waitForPrices(old, 2);
    await sql(old, 'ALTER SUBSCRIPTION s DISABLE', 'shop');
    expect(await restoreSubscriptionProgress(shop, before, await readSubscriptionProgress(shop))).toEqual([
      's (database shop)',
    ]);
    await expect(sql(old, 'ALTER SUBSCRIPTION s ENABLE', 'shop')).rejects.toThrow('slot name');
  });

  test('names the unlogged tables that the role may not read, and copies the others', async () => {
    await sql(old, "CREATE ROLE copier LOGIN REPLICATION PASSWORD 'c' IN ROLE pg_monitor");
    await sql(
      old,
      'CREATE UNLOGGED TABLE secret AS SELECT 1 AS n; CREATE UNLOGGED TABLE open AS SELECT 2 AS n; GRANT SELECT ON open TO copier',
    );
    await sql(
      old,
      "CREATE ROLE keeper; ALTER TABLE open OWNER TO keeper, ADD CHECK (current_user = 'keeper') NOT VALID",
    );
    const member = await sandboxes.system.member('new');
    expect(await copy(member, undefined, endpointOf(old, 'copier', 'c'))).toMatch(
      /EMPTY here: public.secret \(database postgres\) \(.*permission denied/,
    );
    expect(await sql(member, 'TABLE open')).toEqual([{ n: 2 }]);
  });

  test('is discarded if a database that the role could not inspect needs a missing library', async () => {
    await sql(
      old,
      "CREATE ROLE copier LOGIN REPLICATION PASSWORD 'c' IN ROLE pg_monitor; REVOKE CONNECT ON DATABASE shop FROM public",
    );
    await sql(
      old,
      "CREATE EXTENSION citext; UPDATE pg_proc SET probin = '$libdir/absent' WHERE proname = 'citext_eq'",
      'shop',
    );
    const member = await sandboxes.system.member('new');
    await expect(copy(member, undefined, endpointOf(old, 'copier', 'c'))).rejects.toThrow(
      '$libdir/absent (database shop)',
    );
    expect(existsSync(member.spec.paths.dataDirectory)).toBe(false);
  });

  test('is logical if the indexes were built with another version of a collation', async () => {
    const schema = `CREATE TABLE names (name text COLLATE "de-x-icu" PRIMARY KEY);
      UPDATE pg_collation SET collversion = '1' WHERE collname = 'de-x-icu'`;
    await sql(old, schema, 'shop');
    expect(await copy(await sandboxes.system.member('new'))).toMatch(/copied logically: .*public.names_pkey/);
  });

  test('finds what the installation lacks, including lz4 values that the catalog does not show', async () => {
    const schema = `SET default_toast_compression = lz4; CREATE TABLE docs AS SELECT repeat('abc', 5000) AS body;
      CREATE TEXT SEARCH DICTIONARY good (template = simple, stopwords = english);
      CREATE TEXT SEARCH DICTIONARY bad (template = simple, stopwords = danish);
      UPDATE pg_ts_dict SET dictinitoption = 'stopwords = ''absent''' WHERE dictname = 'bad';
      CREATE TYPE pair AS (name text COLLATE "sv-x-icu"); CREATE TABLE pairs (p pair UNIQUE);
      CREATE COLLATION far (locale = 'C'); UPDATE pg_collation SET collctype = 'xx_XX' WHERE collname = 'far';
      CREATE ROLE auditor; ALTER ROLE auditor SET session_preload_libraries = auto_explain, absent`;
    await sql(old, schema, 'shop');
    const options = { ...sandboxes.embedded, operatorSettings: {}, usesFiles: true };
    const { source, installation } = await inspectServerAndInstallation(endpointOf(old), options);
    const shop = source.databases.find(({ name }) => name === 'shop')!;
    expect(shop.lz4Objects).toEqual(['public.docs']);
    expect(shop.collations.find(({ locale }) => locale === 'sv')?.dependents).toEqual(['public.pairs_p_key']);
    expect(installation).toMatchObject({
      missingLibraries: ['absent'],
      missingLibcLocales: ['xx_XX'],
      missingExtensions: [],
      unusableDictionaries: [{ name: 'public.bad' }],
      rejectedSettings: [],
    });
  });

  test('asks for another installation if a library is missing, but not if a locale of the system is', async () => {
    const isUnfit = async (): Promise<boolean> => {
      const context = { progress: () => undefined, followsSource: false, access: ACCESS };
      const error = await planImport(await inspectImportSource(endpointOf(old)), sandboxes.system, {}, context).catch(
        (error: unknown) => error,
      );
      expect(error).toMatchObject({ code: 'server-uncopyable' });
      return error instanceof UnfitInstallationError;
    };
    await sql(old, 'CREATE ROLE auditor; ALTER ROLE auditor SET session_preload_libraries = absent');
    expect(await isUnfit()).toBe(true);
    await sql(
      old,
      "CREATE COLLATION far (locale = 'C'); UPDATE pg_collation SET collctype = 'xx_XX' WHERE collname = 'far'",
    );
    expect(await isUnfit()).toBe(false);
  });

  test('reports the obstacle of the first installation if none fits', async () => {
    // The other sources fail at once, because they cannot be downloaded to this directory.
    vi.stubEnv('XDG_CACHE_HOME', '/dev/null');
    onTestFinished(() => void vi.unstubAllEnvs());
    const settings = { provider: 'auto', binDir: null, postgresMajor: 15 } as const;
    const finding = findOrInstallPostgres(settings, undefined, ({ provider }) =>
      Promise.reject(new UnfitInstallationError('server-uncopyable', { server: 'old', why: provider.binDirectory })),
    );
    await expect(finding).rejects.toThrow(sandboxes.system.provider.binDirectory);
  });

  test('uses the installed pg_dump, and needs free slots to follow logically', async () => {
    const { provider, account } = sandboxes.system;
    expect(await findPgDumpDirectory(15, provider, account)).toBe(provider.binDirectory);
    await sql(old, "SELECT pg_create_physical_replication_slot('s' || n) FROM generate_series(1, 30) n");
    expect(await findLogicalCopyObstacles(endpointOf(old), { followsSource: true, targetMajor: 18 })).toMatchObject([
      { message: expect.stringContaining('replication slots, and the copy needs 3') },
    ]);
    expect(await findPhysicalCopyObstacles(endpointOf(old), false)).toEqual([]);
  });
});
