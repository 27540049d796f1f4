import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { until } from '../../support/wait.ts';
import { Applier, PASSWORD, quote } from './harness.ts';

let cluster: TestCluster;
let applier: Applier;
const withPassword = { passwordFile: 'password' };

/** Everything that `apply` could change outside a database. */
const readCatalogs = () =>
  applier.query(
    {},
    `SELECT ARRAY(SELECT a::text FROM pg_authid a ORDER BY 1) AS roles, ARRAY(SELECT (datname, datacl)::text FROM pg_database ORDER BY 1) AS databases,
      ARRAY(SELECT m::text FROM pg_auth_members m ORDER BY 1) AS members, ARRAY(SELECT s::text FROM pg_db_role_setting s ORDER BY 1) AS settings`,
  );

beforeAll(async () => {
  cluster = await TestCluster.start({ postgres: { log_statement: 'all', log_min_duration_statement: 0 } });
  applier = new Applier(cluster);
});
afterAll(() => cluster.destroy());

test('G16: writers and readers get what the owner has and creates, and other roles get nothing', async () => {
  const file = `
    roles:
      shop_owner: { passwordFile: password }
      shop_app: { passwordFile: password, connectionLimit: 40, settings: { statement_timeout: 5s } }
      analysts: { login: false }
      analyst: { passwordFile: password, memberOf: [analysts] }
      stranger: { passwordFile: password }
    databases:
      shop: { owner: shop_owner, extensions: [pg_trgm], writers: [shop_app], readers: [analysts] }`;
  const before = await readCatalogs();
  const planned = await applier.apply(file, '--dry-run');
  expect(await readCatalogs()).toEqual(before);
  const { changes, notes } = await applier.apply(file);
  expect([changes, notes]).toEqual([planned.changes, []]);
  expect(changes).toContain('create the database shop, owned by shop_owner');

  const as = (user: string, sql?: string) => applier.attempt({ user, database: 'shop' }, sql);
  expect(await as('shop_owner', 'CREATE SCHEMA sales; CREATE TABLE sales.orders (id serial, item text)')).toBe('ok');
  expect(await as('shop_app', "INSERT INTO sales.orders (item) SELECT similarity('a', 'b')")).toBe('ok');
  expect(await as('analyst', 'SELECT * FROM sales.orders')).toBe('ok');
  expect(await as('analyst', 'DELETE FROM sales.orders')).toBe('42501');
  expect(await as('shop_app', 'CREATE TABLE own ()')).toBe('42501');
  expect(await as('stranger')).toBe('42501');
  expect(await applier.query({ user: 'shop_app' }, 'SHOW statement_timeout')).toEqual([{ statement_timeout: '5s' }]);

  const after = await readCatalogs();
  expect((await applier.run(file)).stdout).toBe('Done, with 0 changes. The cluster matches the file.\n');
  expect(await readCatalogs()).toEqual(after);
});

test('G8: it takes back only what it has set, and reports the rest', async () => {
  const roles = { mine: { login: false }, theirs: { login: false }, keeper: withPassword };
  const database = { owner: 'keeper', extensions: ['citext'], settings: { work_mem: '9MB' } };
  const worker = { ...withPassword, memberOf: ['mine'], createDatabase: true, settings: { work_mem: '7MB' } };
  await applier.apply({ roles: { ...roles, worker }, databases: { kept: { ...database, writers: ['worker'] } } });
  await applier.query({ user: 'keeper', database: 'kept' }, 'CREATE TABLE t (a citext); GRANT TRUNCATE ON t TO worker');
  await applier.query(
    {},
    "GRANT theirs TO worker; ALTER ROLE worker BYPASSRLS; ALTER ROLE worker SET lock_timeout = '1s'",
  );
  expect((await applier.apply({ roles: { unrelated: null } })).changes).toEqual(['create the role unrelated']);

  const { changes, notes } = await applier.apply({
    roles: { ...roles, worker: {} },
    databases: { kept: { owner: 'keeper', readers: ['worker'] } },
  });
  expect(changes).toEqual([
    'set createDatabase of worker to false',
    'reset work_mem for the role worker',
    'remove worker from mine',
    'reset work_mem for the database kept',
    'revoke writing in kept from worker',
  ]);
  expect(notes.join('\n')).toMatch(/bypassRls: true[^]*lock_timeout[^]*not declared: theirs[^]*TRUNCATE on public.t/);
  const attempt = (sql: string) => applier.attempt({ user: 'worker', database: 'kept' }, sql);
  const outcomes = await Promise.all(
    ['SELECT a FROM t', 'DELETE FROM t', 'TRUNCATE t', 'SET ROLE theirs'].map(attempt),
  );
  expect(outcomes).toEqual(['ok', '42501', 'ok', 'ok']);
});

test('G16: the readers of a database that the superuser owns get nothing of the system or of extensions', async () => {
  await applier.apply({ databases: { central: { extensions: ['pg_buffercache'] } } });
  await applier.query({ database: 'central' }, 'CREATE TABLE t ()');
  await applier.apply({ roles: { visitor: withPassword }, databases: { central: { readers: ['visitor'] } } });
  const read = (table: string) => applier.attempt({ user: 'visitor', database: 'central' }, `SELECT FROM ${table}`);
  expect(await Promise.all(['t', 'pg_authid', 'pg_buffercache'].map(read))).toEqual(['ok', '42501', '42501']);
});

test('a new password fails no running transaction, and no password or verifier is written anywhere', async () => {
  const file = { roles: { rotated: { passwordFile: 'rotated' } }, databases: { rotation: { owner: 'rotated' } } };
  await applier.query({}, `CREATE ROLE rotated LOGIN PASSWORD 'old'`);
  applier.write('rotated', 'old');
  expect((await applier.apply(file)).changes).toEqual(['create the database rotation, owned by rotated']);
  const client = await applier.connect({ user: 'rotated', password: 'old', database: 'rotation' });
  onTestFinished(() => client.end());
  await client.query('BEGIN; CREATE TABLE t ()');
  applier.write('rotated', '\uFEFFbrand-new-secret\r\n');
  const { stdout, stderr } = await applier.run(file);
  expect(stdout).toContain('- set the password of rotated\n');
  await client.query('INSERT INTO t DEFAULT VALUES');
  expect((await client.query('COMMIT')).command).toBe('COMMIT');
  expect(await applier.attempt({ user: 'rotated', password: 'old' })).toBe('28P01');
  expect(await applier.attempt({ user: 'rotated', password: 'brand-new-secret' })).toBe('ok');

  const [row] = await applier.query(
    {},
    "SELECT split_part(rolpassword, '$', 3) AS keys FROM pg_authid WHERE rolname = 'rotated'",
  );
  const files = globSync(['*.json*', 'log/*', 'members/*/*.log'], { cwd: cluster.data });
  const written = [stdout, stderr, ...files.map(name => readFileSync(join(cluster.data, name), 'utf8'))].join('\n');
  expect(written).toContain('INSERT INTO t DEFAULT VALUES');
  for (const secret of ['brand-new-secret', PASSWORD, String(row!['keys'])]) expect(written).not.toContain(secret);
});

test('G8: an absent role loses its sessions, and is dropped only if it owns nothing', async () => {
  const roles = { office: withPassword, leaver: withPassword, author: withPassword };
  await applier.apply({ roles, databases: { office: { owner: 'office', readers: ['leaver', 'author'] } } });
  await applier.query(
    { database: 'office' },
    'CREATE TABLE notes AS SELECT 1 AS id; ALTER TABLE notes OWNER TO author; GRANT ALL ON notes TO leaver',
  );
  const clients = await Promise.all(['leaver', 'author'].map(user => applier.connect({ user, database: 'office' })));
  await clients[0]!.query('BEGIN; DELETE FROM notes');

  const file = { roles: { leaver: { absent: true }, author: { absent: true } } };
  const { notes } = await applier.apply(file);
  expect(notes).toContain('The role author is not dropped, because it owns objects in office.');
  for (const client of clients) await expect(client.query('SELECT')).rejects.toThrow();
  expect(await applier.attempt({ user: 'author' })).toMatch(/^28/);
  const sql = "SELECT rolname, (SELECT id FROM notes) FROM pg_roles WHERE rolname IN ('leaver', 'author')";
  expect(await applier.query({ database: 'office' }, sql)).toEqual([{ rolname: 'author', id: 1 }]);
  expect((await applier.apply(file)).changes).toEqual([]);
  expect((await cluster.status()).alarms).toEqual([]);
});

test('G8: an absent role keeps no declared right, and takes no membership of others with it', async () => {
  await applier.apply({ roles: { team: { login: false }, lead: { superuser: true }, colleague: withPassword } });
  await applier.query({}, 'GRANT team TO lead WITH ADMIN OPTION; GRANT team TO colleague GRANTED BY lead');
  const { notes } = await applier.apply({ roles: { lead: { absent: true } } });
  expect(notes.join()).toContain('has granted memberships');
  expect(await applier.attempt({ user: 'colleague' }, 'SET ROLE team')).toBe('ok');
  expect(await applier.query({}, "SELECT FROM pg_roles WHERE rolname = 'lead' AND NOT rolsuper")).toHaveLength(1);

  await applier.apply({ roles: { colleague: { memberOf: ['team'] } } });
  expect((await applier.apply({ roles: { colleague: {} } })).notes.join()).toContain('not declared: team');
});

test("a leaver's open transaction does not prevent the lock-out", { tags: ['slow'] }, async () => {
  await applier.apply({ roles: { stubborn: withPassword } });
  const client = await applier.connect({ user: 'stubborn' });
  await client.query("BEGIN; ALTER ROLE stubborn PASSWORD 'own'");
  expect((await applier.apply({ roles: { stubborn: { absent: true } } })).changes).toContain('drop the role stubborn');
});

test('G14: a reader gets the tables of a migration that was open, and what it cannot get is named', async () => {
  const roles = { migrator: withPassword, watcher: withPassword, crew: { login: false } };
  await applier.apply({ roles, databases: { moving: { owner: 'migrator' } } });
  const migration = await applier.connect({ user: 'migrator', database: 'moving' });
  onTestFinished(() => migration.end());
  await migration.query('BEGIN; CREATE TABLE fresh ()');
  await applier.query(
    { database: 'moving' },
    'CREATE SCHEMA other; GRANT crew TO watcher WITH INHERIT FALSE; REVOKE CONNECT ON DATABASE moving FROM migrator',
  );
  const applied = applier.apply({
    roles: { watcher: { memberOf: ['crew'] } },
    databases: { moving: { owner: 'migrator', readers: ['watcher'] } },
  });
  const sql =
    "/* understudy:primary */ SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = 'moving'";
  await until('the wait for the migration', async () => (await applier.query({}, sql)).length > 0);
  await migration.query('COMMIT');
  expect((await applied).notes.join()).toMatch(/of crew only after SET ROLE.*nothing on 1 schema of postgres/);
  for (const user of ['watcher', 'migrator'])
    expect(await applier.attempt({ user, database: 'moving' }, 'TABLE fresh')).toBe('ok');
});

test('names and values stay the text that was typed', async () => {
  const odd = `x"; DROP ROLE postgres; --'\\$$ é`;
  const file = `\uFEFF${[
    'roles:',
    '  007: &common { passwordFile: password, settings: { shop.version: 1.10, shop.mode: 0600, shop.flag: true } }',
    `  null: { <<: *common, memberOf: [007], settings: { search_path: '"$user", Shop, "a, b"', DateStyle: 'SQL, DMY' } }`,
    `  ${JSON.stringify(odd)}: { <<: *common, settings: { shop.text: ${JSON.stringify(odd)} } }`,
    '  __proto__: { memberOf: [null] }',
    'databases:',
    `  ${JSON.stringify(odd)}: { owner: 007, readers: [${JSON.stringify(odd)}] }`,
  ].join('\r\n')}`;
  await applier.apply(file);
  const show = async (user: string, ...names: string[]) =>
    Object.values(
      (await applier.query({ user }, `SELECT ${names.map(name => `current_setting('${name}') AS "${name}"`)}`))[0]!,
    );
  expect(await show('007', 'shop.version', 'shop.mode', 'shop.flag')).toEqual(['1.10', '0600', 'true']);
  expect(await show('null', 'search_path', 'datestyle')).toEqual(['"$user", shop, "a, b"', 'SQL, DMY']);
  expect(await show(odd, 'shop.text')).toEqual([odd]);
  await applier.query({ user: '007', database: odd }, `CREATE SCHEMA ${quote(odd)} CREATE TABLE ${quote(odd)} ()`);
  await applier.query({ user: '007', database: odd }, `REVOKE ALL ON ${quote(odd)}.${quote(odd)} FROM ${quote(odd)}`);
  expect((await applier.apply(file)).changes).toHaveLength(1);
  expect(await applier.attempt({ user: odd, database: odd }, `TABLE ${quote(odd)}.${quote(odd)}`)).toBe('ok');
  expect(await applier.query({}, "SELECT pg_has_role('__proto__', '007', 'USAGE') AS yes")).toEqual([{ yes: true }]);
});

describe('bad input changes nothing', () => {
  test('all mistakes come at once, with their lines', async () => {
    const before = await readCatalogs();
    const { code, stderr } = await applier.run(`roles:
  good: { passwordFile: password }
  typo: { conectionLimit: 3 }
  plain: { password: do-not-show }
  unset: { passwordEnv: NO_SUCH_VARIABLE }
  slow:
    settings:
      work_mem: 8MB
      statement_timeout: soon
  left: { memberOf: [right] }
  right: { memberOf: [left] }
  understudy_router: { absent: true }
  postgres: { login: false }
databases:
  fine: { owner: good }
  broken:
    readers:
      - good
      - nobody
    extensions: [no_such_extension]
    settings: { shared_buffers: 1GB }
accessRules: |
  host all all all scram-sha-256
  host all all all pam
  hots all all all reject
role: {}
`);
    expect(code).toBe(2);
    const lines = [...stderr.matchAll(/^- line (\d+): /gm)].map(([, line]) => Number(line));
    expect(lines, stderr).toEqual([3, 4, 5, 9, 11, 12, 13, 19, 20, 21, 24, 25, 26]);
    expect(stderr).toContain('Did you mean connectionLimit?');
    expect(stderr).not.toContain('do-not-show');
    expect(await readCatalogs()).toEqual(before);
  });

  test.each<[string, string | Buffer, string]>([
    ['UTF-16', Buffer.from('\uFEFFroles: { a: {} }', 'utf16le'), 'save it as UTF-8'],
    ['Latin-1', Buffer.from('roles: { é: {} }', 'latin1'), 'is not UTF-8 text'],
    ['a password in place of its file', 'roles: { a: { passwordFile: do-not-show } }', '(ENOENT)'],
    ['a password without a space', 'roles: { a: {password:do-not-show} }', 'use passwordEnv'],
    ['an empty source', 'roles: { a: { passwordEnv: } }', 'must be the name of an environment variable'],
    ['a tab', 'roles:\n\ta: {}', 'at line 2'],
    ['a role given twice', 'roles:\n  a: {}\n  a: {}', 'at line 3'],
    ['rules that admit nobody', 'accessRules: host all all all reject', 'lock out every client'],
  ])('%s', async (_, content, message) => {
    const { code, stderr } = await applier.run(content);
    expect([code, stderr]).toEqual([2, expect.stringContaining(message)]);
    expect(stderr).not.toContain('do-not-show');
  });
});

test('the file may come from standard input, with paths that start at the working directory', async () => {
  const options = { cwd: cluster.parent, input: 'roles: { piped: { passwordFile: password } }' };
  expectSuccess(await run(process.execPath, [cluster.bin, 'apply', '-', '--data', cluster.data], options));
  expect(await applier.attempt({ user: 'piped' })).toBe('ok');
});

test('access rules are replaced only if they differ', async () => {
  const file = {
    roles: { barred: withPassword },
    accessRules: 'host all barred all reject\nhost all all all scram-sha-256',
  };
  expect((await applier.apply(file)).changes).toContain('replace the access rules');
  await until('the rules', async () => (await applier.attempt({ user: 'barred' })) === '28000');
  expect((await applier.apply(file)).changes).toEqual([]);
  expect((await applier.apply({ accessRules: '' })).changes).toEqual(['remove the access rules']);
});

test('G14: a step that fails is named, holds up no other, and is done by the next run', async () => {
  await applier.apply({ roles: { guest: withPassword }, databases: { guarded: null } });
  await applier.query(
    { database: 'guarded' },
    `CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'not today'; END $$;
     CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('GRANT') EXECUTE FUNCTION refuse()`,
  );
  const file = { databases: { guarded: { readers: ['guest'] }, open: { readers: ['guest'] } } };
  const { code, stdout, stderr } = await applier.run(file);
  expect([code, stdout]).toEqual([1, expect.not.stringContaining('Done')]);
  expect(stderr).toContain('grant reading in guarded to guest: not today');
  expect(await applier.attempt({ user: 'guest', database: 'open' })).toBe('ok');
  await applier.query({ database: 'guarded' }, 'DROP EVENT TRIGGER refuse');
  expect((await applier.apply(file)).changes).toEqual(['grant reading in guarded to guest']);
});

test('the work goes on after a failover, and each new database is closed', async () => {
  const names = Array.from({ length: 6 }, (_, i) => `tenant${i}`);
  const databases = Object.fromEntries(names.map(name => [name, { owner: 'landlord', readers: ['tenant'] }]));
  const blocker = await applier.connect();
  // CREATE DATABASE waits for this lock on its template.
  await blocker.query("BEGIN; COMMENT ON DATABASE template0 IS 'locked'");
  const applied = applier.apply({ roles: { landlord: {}, tenant: withPassword, outsider: withPassword }, databases });
  const sql =
    "/* understudy:primary */ SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'CREATE DATABASE%'";
  await until('the first database', async () => (await applier.query({}, sql)).length > 0);
  await cluster.killPrimary();
  await blocker.end();
  await applied;
  for (const database of names)
    expect(await Promise.all(['tenant', 'outsider'].map(user => applier.attempt({ user, database })))).toEqual([
      'ok',
      '42501',
    ]);
});

test('an extension that must be preloaded restarts the servers, and the plan says so', { tags: ['slow'] }, async () => {
  const file = { databases: { measured: { extensions: ['pg_stat_statements'] } } };
  await cluster.waitUntilHealthy();
  expect((await applier.apply(file, '--dry-run')).changes.at(-1)).toContain('restart the servers');
  await applier.apply({ ...file, roles: { measured: withPassword } });
  await applier.apply({ roles: { later: withPassword } });
  const sql =
    "SELECT count(*)::int AS n FROM pg_stat_statements WHERE query LIKE '%SCRAM-SHA%later%' OR query LIKE '%later%SCRAM-SHA%'";
  expect(await applier.query({ database: 'measured' }, sql)).toEqual([{ n: 0 }]);
});
