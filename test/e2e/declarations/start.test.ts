// Declarations in the file of `understudy up`, and in `startCluster()`.

import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect, onTestFinished, test, vi } from 'vitest';
import { startCluster } from '../../../packages/server/src/testing/index.ts';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { Applier, PASSWORD } from './harness.ts';

async function prepare() {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const applier = new Applier(cluster);
  const up = async (file: string): Promise<string> => {
    applier.write('understudy.yaml', `replicas: 0\n${file}`);
    await cluster.command('down');
    const result = await cluster.up();
    expectSuccess(result);
    return result.stderr;
  };
  return { cluster, applier, up };
}

test('G16: a new cluster does not start without the rules of its file', async () => {
  const { cluster, applier } = await prepare();
  applier.write('understudy.yaml', 'accessRules: local all all peer');
  expect(await cluster.up('--replicas', '0')).toMatchObject({ code: 2, stderr: expect.stringContaining('socketDir') });
});

test('G16: a start applies what has changed, undoes no lock-out, and serves in spite of a mistake', async () => {
  const { cluster, applier, up } = await prepare();
  const file = (limit: number, more = '') => `accessRules: host all all all scram-sha-256
databases:
  shop: { owner: owner, readers: [app, person] }
roles:
  owner:
  app: { passwordFile: password, connectionLimit: ${limit} }
  person: { passwordFile: password }
  ${more}`;
  const login = (user: string) => applier.attempt({ user, database: 'shop' });
  await up(file(5));
  expect([await login('app'), await login('person')]).toEqual(['ok', 'ok']);

  // The operator applies a change of the file, and then takes it back by hand.
  applier.write('understudy.yaml', file(5, 'intern: { passwordFile: password }'));
  expectSuccess(await cluster.command('apply', 'understudy.yaml'));
  await applier.query(
    {},
    'ALTER ROLE intern NOLOGIN; ALTER ROLE app NOLOGIN; REVOKE CONNECT ON DATABASE shop FROM person',
  );
  applier.write('rules', 'host all owner all reject\nhost all all all scram-sha-256');
  expectSuccess(await cluster.command('config', 'access', 'set', 'rules'));
  const output = await up(file(7, 'intern: { passwordFile: password }'));
  expect([await login('app'), await login('intern'), await login('person')]).toEqual(['28000', '28000', '42501']);
  expect(await applier.query({}, "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'app'")).toEqual([
    { rolconnlimit: 7 },
  ]);
  expect((await cluster.command('config', 'access', 'get')).stdout).toContain('owner all reject');
  expect(output).toContain('would let app log in');
  expect(output).toContain('The access rules were changed');

  // Another file is newer than the one that the cluster starts with.
  await applier.apply({ roles: { intern: { absent: true } } });
  await up(file(7, 'intern: { passwordFile: password }'));
  expect(await applier.query({}, "SELECT FROM pg_roles WHERE rolname = 'intern'")).toEqual([]);

  rmSync(join(cluster.parent, 'password'));
  const withNewRules = (text: string): string => text.replace('all all all', 'all all 127.0.0.1/32');
  expect(await up(withNewRules(file(9, 'typo: { logn: false }')))).toMatch(
    /line 7: roles.app.passwordFile gives no password[^]*line 9: roles.typo.logn/,
  );
  expect(await applier.query({}, "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'app'")).toEqual([
    { rolconnlimit: 7 },
  ]);

  // The status must not say healthy, and the rules that the mistake has held up follow its correction.
  const { code, stdout } = await cluster.command('status');
  expect(code).toBe(3);
  expect(stdout).toMatch(/not applied[^]*roles.typo.logn/);
  for (const path of ['status', 'events'])
    expect(await (await fetch(`http://127.0.0.1:${cluster.httpPort}/${path}`)).text()).not.toContain('typo');
  applier.write('password', PASSWORD);
  applier.write('understudy.yaml', `replicas: 0\n${withNewRules(file(9))}`);
  await cluster.waitUntilHealthy();
  expect((await cluster.command('config', 'access', 'get')).stdout).toContain('127.0.0.1/32');
});

test('a declaration is new again after a file without any', { tags: ['slow'] }, async () => {
  const { applier, up } = await prepare();
  const file = (limit: number) => `roles: { staff: , person: { connectionLimit: ${limit}, memberOf: [staff] } }`;
  const read = () =>
    applier.query(
      {},
      "SELECT rolconnlimit, pg_has_role(oid, 'staff', 'member') AS member FROM pg_roles WHERE rolname = 'person'",
    );
  await up(file(1));
  await applier.apply(file(2));
  await up('');
  expect(await read()).toEqual([{ rolconnlimit: 2, member: true }]);
  await up(file(1));
  expect(await read()).toEqual([{ rolconnlimit: 1, member: true }]);
});

test('G16: a start follows neither an owner that was changed by hand nor a file that was superseded', async () => {
  const { applier, up } = await prepare();
  const file = (more: string) => `databases: { shop: { owner: owner, writers: [app], readers: [person] } }
roles: { owner: , app: { passwordFile: password }, person: { passwordFile: password }, ${more} }`;
  await up(file('other:'));
  await applier.query({ database: 'shop' }, 'SET ROLE owner; CREATE TABLE t ()');
  await applier.apply(file('intern: { passwordFile: password }'));
  await applier.apply({ roles: { intern: { absent: true } } });
  await applier.query({}, 'REVOKE CONNECT ON DATABASE shop FROM person; ALTER DATABASE shop OWNER TO other');
  await up(file('intern: { passwordFile: password }'));
  const outcomes = ['app', 'person', 'intern'].map(user => applier.attempt({ user, database: 'shop' }, 'TABLE t'));
  expect(await Promise.all(outcomes)).toEqual(['ok', '42501', '28P01']);
});

test('G12: a fork keeps its roles, and a recovery needs no declared password', { tags: ['slow'] }, async () => {
  const { cluster, applier, up } = await prepare();
  const backups = `backups: { to: ${join(cluster.parent, 'archive')} }`;
  await up(`${backups}\nroles: { person: { passwordFile: password } }`);
  expectSuccess(await cluster.command('backup', 'create'));
  const readCopy = async (roles: string, ...args: string[]): Promise<string> => {
    const copy = await TestCluster.prepare();
    onTestFinished(() => copy.destroy());
    applier.write('understudy.yaml', `replicas: 0\nroles: ${roles}`);
    const type = async (...words: string[]): Promise<string> => {
      const result = await run(process.execPath, [UNDERSTUDY_BIN, ...words], {
        cwd: cluster.parent,
        env: { UNDERSTUDY_MEMBER_PORT: String(copy.memberPort) },
      });
      expectSuccess(result);
      return result.stdout;
    };
    await type(...args, copy.data);
    return await type('psql', '--data', copy.data, '-Atc', "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'person'");
  };
  expect(await readCopy('{ person: { absent: true } }', 'fork', '--data', cluster.data, '--into')).toBe('t\n');
  const recovery = [
    'up',
    '--detach',
    '--port',
    '0',
    '--http-port',
    '0',
    '--from',
    join(cluster.parent, 'archive'),
    '--data',
  ];
  expect(await readCopy('{ person: { passwordEnv: NO_SUCH_VARIABLE } }', ...recovery)).toBe('t\n');
});

test('a new cluster has its roles before `init`, preloads extensions, and gets its settings as they were typed', async () => {
  const { cluster, applier, up } = await prepare();
  applier.write('understudy.yaml', 'roles: { app: { settings: { work_mem: much } } }');
  expect(await cluster.up()).toMatchObject({
    code: 2,
    stderr: expect.stringContaining('line 1: roles.app.settings.work_mem'),
  });
  expect(existsSync(join(cluster.data, 'members'))).toBe(false);

  applier.write(
    'schema.sql',
    '-- Statistics\nCREATE EXTENSION pg_stat_statements;\nCREATE TABLE t ();\nALTER TABLE t OWNER TO owner;\n',
  );
  await up(`database: shop
init: schema.sql
postgres: { log_file_mode: 0600, shop.version: 1.10, hot_standby: on, fsync: true }
roles: { owner: , app: { passwordFile: password }, other: { passwordFile: password } }
databases: { shop: { owner: owner, writers: [app], extensions: [citext] } }`);
  expect(await applier.attempt({ user: 'app', database: 'shop' }, "DELETE FROM t WHERE 'a'::citext = 'A'")).toBe('ok');
  expect(await applier.attempt({ user: 'other', database: 'shop' })).toBe('42501');
  const sql =
    "SELECT current_setting('log_file_mode') AS mode, current_setting('shop.version') AS version FROM pg_stat_statements LIMIT 1";
  expect(await applier.query({ database: 'shop' }, sql)).toEqual([{ mode: '0600', version: '1.10' }]);
  expect((await cluster.status()).verdict).toBe('healthy');
});

test('startCluster() takes the same keys, and reset() keeps the privileges', async () => {
  vi.stubEnv('SHOP_PASSWORD', 'secret');
  onTestFinished(() => void vi.unstubAllEnvs());
  await using cluster = await startCluster({
    replicas: 1,
    database: 'shop',
    roles: { owner: {}, app: { passwordEnv: 'SHOP_PASSWORD', connectionLimit: 20 } },
    databases: { shop: { owner: 'owner', writers: ['app'] } },
  });
  const query = async (sql: string, login = {}) => {
    const client = new pg.Client({ ...cluster, ...login });
    await client.connect();
    return (await client.query(sql).finally(() => client.end())).rowCount;
  };
  await cluster.reset();
  await query('SET ROLE owner; CREATE TABLE t ()');
  expect(await query('INSERT INTO t DEFAULT VALUES', { user: 'app', password: 'secret' })).toBe(1);
});
