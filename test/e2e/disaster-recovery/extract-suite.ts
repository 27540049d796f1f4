// The tests of `backup extract` and `--before`, for one version of PostgreSQL. The cases share a cluster, and each has
// its own database.

import { spawn } from 'node:child_process';
import { hash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { hostname } from 'node:os';
import { dirname, join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { tryQuery } from '../../support/logins.ts';
import { expectSuccess, run, waitForExit } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const SHOP_SQL = `
  CREATE SCHEMA shop AUTHORIZATION keeper; SET search_path = shop; SET ROLE keeper;
  CREATE TYPE state AS ENUM ('open', 'paid');
  CREATE SEQUENCE receipts;
  CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.note = ''stamped''; RETURN NEW; END';
  CREATE TABLE customers (id int PRIMARY KEY);
  CREATE TABLE payments (id int GENERATED ALWAYS AS IDENTITY, line serial, receipt int DEFAULT nextval('receipts'),
    customer int REFERENCES customers, state state, note text CHECK (note <> ''), twice int GENERATED ALWAYS AS (id * 2) STORED,
    PRIMARY KEY (id)) PARTITION BY RANGE (id);
  CREATE TABLE payments_old PARTITION OF payments FOR VALUES FROM (0) TO (3);
  CREATE TABLE payments_new PARTITION OF payments DEFAULT;
  CREATE INDEX ON payments (lower(note)); CREATE STATISTICS payment_statistics ON customer, state FROM payments_new;
  INSERT INTO customers VALUES (1), (2);
  INSERT INTO payments (customer, state, note) SELECT 1 + n % 2, 'open', E'é\\n\\\\.' || n FROM generate_series(1, 5) n;
  CREATE TRIGGER stamp BEFORE INSERT ON payments FOR EACH ROW EXECUTE FUNCTION stamp();
  ALTER TABLE payments ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
  CREATE POLICY own ON payments TO reader USING (customer = 1); CREATE POLICY every ON payments TO keeper USING (true);
  GRANT USAGE ON SCHEMA shop TO reader; GRANT SELECT, UPDATE (note) ON payments TO reader;
  COMMENT ON TABLE payments IS 'what was paid'; COMMENT ON CONSTRAINT payments_customer_fkey ON payments IS 'who';
  CREATE TABLE refunds (payment int REFERENCES payments);
  CREATE VIEW open_payments AS SELECT id FROM payments; GRANT SELECT ON open_payments TO reader`;

/** With `isQuick`, only the first case is defined. */
export function defineExtractTests(findBinDirectory: () => Promise<string>, isQuick: boolean): void {
  let cluster: TestCluster;
  let bin: string;
  const toUrl = (database: string, port = cluster.port): string =>
    Object.assign(new URL(cluster.url), { pathname: database, port }).href;
  async function query(database: string, text: string, port?: number): Promise<unknown[]> {
    const client = new pg.Client(toUrl(database, port));
    await client.connect();
    const results = await client.query({ text, rowMode: 'array' }).finally(() => client.end());
    return [results].flat().at(-1)!.rows.flat();
  }
  async function create(database: string, sql: string): Promise<void> {
    await query('postgres', `CREATE DATABASE ${database}`);
    await query(database, sql);
  }
  /** A recovery may advance a sequence, and pg_dump makes up a key for each run. */
  async function dump(database: string, ...args: string[]): Promise<string> {
    const result = await run(join(bin, 'pg_dump'), [toUrl(database), ...args]);
    expectSuccess(result);
    return result.stdout.replace(/^(SELECT pg_catalog.setval|\\(un)?restrict).*/gm, '');
  }
  const getTemporaryName = (): string =>
    `understudy_extract_${hash('sha256', `${hostname()} ${cluster.data}`).slice(0, 12)}`;
  const extract = (...args: string[]) => cluster.command('backup', 'extract', ...args);
  async function extractJson(...args: string[]) {
    const result = await extract(...args, '--json');
    expectSuccess(result);
    return JSON.parse(result.stdout);
  }

  beforeAll(async () => {
    bin = await findBinDirectory();
    cluster = await TestCluster.prepare();
    expectSuccess(
      await cluster.up('--bin-dir', bin, '--replicas', '1', '--backups-to', join(cluster.parent, 'archive')),
    );
    await cluster.waitForStatus('a base backup', ({ archive }) => (archive?.backups ?? 0) > 0);
    await query('postgres', 'CREATE ROLE keeper; CREATE ROLE reader');
  });
  afterAll(() => cluster?.destroy());

  it('G12: a dropped table comes back as it was, beside a writer, with the SQL for what stays lost', async () => {
    await create('shop', SHOP_SQL);
    const [table, whole] = [await dump('shop', '--table', 'shop.payments*'), await dump('shop')];
    await create('other', 'CREATE TABLE payments (id int)');
    await query('shop', 'DROP TABLE shop.payments CASCADE; DROP TYPE shop.state; DROP FUNCTION shop.stamp');
    await query('other', 'DROP TABLE payments; CREATE TABLE visits ()');
    const ambiguous = await extract('--before', 'drop table payments');
    expect(ambiguous.stderr).toMatch(
      /--at \S+ +Transaction \d+ dropped payments in the database other at 20.*\n.* shop.payments in the database shop/,
    );

    const writer = new pg.Client(toUrl('other'));
    await writer.connect();
    onTestFinished(() => writer.end());
    const extraction = extractJson('--database', 'shop', '--table', 'payments', '--before', 'drop table payments');
    while ((await Promise.race([extraction, null])) === null)
      await writer.query('INSERT INTO visits SELECT FROM pg_sleep(0.02)');
    const { tables, alsoRestored, omitted } = await extraction;
    expect(tables).toEqual([{ name: 'shop.payments', restoredAs: 'shop.payments' }]);
    expect(alsoRestored).toEqual(['type shop.state', 'function shop.stamp()']);
    expect(await dump('shop', '--table', 'shop.payments*')).toBe(table);
    expect(omitted).toMatchObject([
      { objects: ['view shop.open_payments', 'constraint refunds_payment_fkey on table shop.refunds'] },
    ]);
    await query('shop', omitted[0].sql);
    expect(await dump('shop')).toBe(whole);
    expect(await query('shop', 'INSERT INTO shop.payments DEFAULT VALUES RETURNING id > 5 AND line > 5')).toEqual([
      true,
    ]);
    expect(existsSync(join(cluster.data, 'extraction'))).toBe(false);
  });

  if (isQuick) return;

  it('G8: a truncated table comes back under another name, and restricts no other table', async () => {
    await create('emptied', SHOP_SQL);
    await query('emptied', 'INSERT INTO shop.refunds VALUES (1)');
    await query('emptied', 'VACUUM FULL shop.payments');
    await query(
      'emptied',
      'BEGIN; SAVEPOINT a; TRUNCATE shop.payments CASCADE; ROLLBACK TO a; DROP INDEX shop.payments_lower_idx; COMMIT',
    );
    await query(
      'emptied',
      'BEGIN; SAVEPOINT a; TRUNCATE shop.payments CASCADE; COMMIT; INSERT INTO shop.payments DEFAULT VALUES',
    );
    const present = await dump('emptied');
    const { stdout } = await extract('--before', 'truncate shop.payments');
    expect(stdout).toMatch(
      /back in emptied as shop.payments_restored[^]*NOT BROUGHT BACK: constraint payments_customer_fkey/,
    );
    expect(await query('emptied', 'SELECT count(*)::int FROM shop.payments_restored')).toEqual([5]);
    expect(await query('emptied', 'TABLE shop.refunds_restored')).toEqual([1]);
    await query('emptied', 'DROP TABLE shop.payments_restored, shop.refunds_restored');
    expect(await dump('emptied')).toBe(present);
  });

  it('a dropped schema comes back with its tables and their dropped roles', async () => {
    await query('postgres', 'CREATE ROLE leaver');
    await create(
      'schemas',
      `${SHOP_SQL.replaceAll('shop', 'gone').replaceAll('reader', 'leaver')}; CREATE UNLOGGED TABLE cache (id int)`,
    );
    const whole = await dump('schemas');
    await query('schemas', 'DROP SCHEMA gone CASCADE; DROP ROLE leaver');
    const result = await extractJson('--before', 'drop schema gone cascade');
    expect(result).toMatchObject({ database: 'schemas', createdRoles: ['leaver'], emptyTables: ['gone.cache'] });
    await query('schemas', result.omitted[0].sql);
    expect(await dump('schemas')).toBe(whole);
  });

  it('a dropped partition joins its table again, and a foreign key that no longer holds is named', async () => {
    await create(
      'parts',
      `${SHOP_SQL}; DROP TABLE refunds; CREATE TABLE "odd ""name" (customer int REFERENCES customers); INSERT INTO customers VALUES (3); INSERT INTO "odd ""name" VALUES (3)`,
    );
    await query('parts', 'DROP TABLE shop.payments_old, shop."odd ""name"; DELETE FROM shop.customers WHERE id = 3');
    const { omitted } = await extractJson('--before', 'drop table "odd ""name", payments_old');
    expect(omitted).toMatchObject([
      { why: expect.stringContaining('violates foreign key'), sql: expect.stringMatching(/^ALTER TABLE/) },
    ]);
    expect(
      await query('parts', 'SELECT count(*)::int FROM shop.payments UNION ALL SELECT customer FROM shop."odd ""name"'),
    ).toEqual([5, 3]);
  });

  it('what CASCADE took from other tables is named, and the SQL restores values too', async () => {
    await create(
      'cascaded',
      `CREATE SCHEMA lib; CREATE EXTENSION citext SCHEMA lib; CREATE TABLE lib.books (id serial, title lib.citext);
       CREATE SEQUENCE lib.tickets; SELECT setval('lib.tickets', 70); CREATE MATERIALIZED VIEW shelf AS TABLE lib.books;
       CREATE TYPE lib.mood AS ENUM (); CREATE FUNCTION lib.ok(int) RETURNS bool LANGUAGE sql AS 'SELECT true';
       CREATE TABLE loans (id int DEFAULT nextval('lib.books_id_seq') CHECK (lib.ok(id)), moods lib.mood[] DEFAULT '{}')`,
    );
    const whole = await dump('cascaded');
    await query('cascaded', 'DROP SCHEMA lib CASCADE');
    const { omitted } = await extractJson('--before', 'drop schema lib');
    for (const { sql } of omitted) await query('cascaded', sql);
    expect(await dump('cascaded')).toBe(whole);
    expect(await query('cascaded', "SELECT nextval('lib.tickets')::int")).toEqual([71]);
  });

  it('a referenced partition comes back beside its original, with a name in LATIN1', async () => {
    await query('postgres', "CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0");
    await query(
      'latin',
      `CREATE TABLE years (name text PRIMARY KEY) PARTITION BY LIST (name); CREATE TABLE année PARTITION OF years DEFAULT;
       CREATE TABLE uses (name text REFERENCES years); INSERT INTO years VALUES ('é'); INSERT INTO uses VALUES ('é')`,
    );
    await extractJson('--database', 'latin', '--table', 'année');
    expect(await query('latin', 'TABLE année_restored UNION ALL TABLE years')).toEqual(['é', 'é']);
  });

  it('a dropped database comes back, and an existing one only under another name', async () => {
    await create(
      'lost',
      `${SHOP_SQL}; RESET ROLE; ALTER DATABASE lost SET work_mem = '7MB'; ALTER DATABASE lost CONNECTION LIMIT 9`,
    );
    await create('lost_too', 'SELECT');
    const whole = await dump('lost', '--create');
    for (const sql of ['CHECKPOINT', 'DROP DATABASE lost WITH (FORCE)', 'DROP DATABASE lost_too'])
      await query('postgres', sql);
    expect(await extractJson('--before', 'drop database lost')).toMatchObject({ restoredAs: 'lost' });
    expect(await dump('lost', '--create')).toBe(whole);
    expect((await extract('--database', 'lost', '--as', 'postgres')).stderr).toContain('the database postgres exists');
    // This is what a kill -9 during the load leaves.
    await create(getTemporaryName(), 'SELECT');
    expect(await extractJson('--database', 'lost')).toMatchObject({ restoredAs: 'lost_restored' });
    expect(await query('lost', "SELECT datname FROM pg_database WHERE datname ~ '_extract_'")).toEqual([]);
    expect(await dump('lost_restored')).toBe(await dump('lost'));
  });

  it('a database comes back although a monitor has connected to it during the load', async () => {
    await create(
      'watched',
      `CREATE FUNCTION wait_for_monitor() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
         WHILE current_database() <> 'watched' AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'monitor')
           LOOP PERFORM pg_sleep(0.02), pg_stat_clear_snapshot(); END LOOP;
         RETURN true; END $$;
       CREATE TABLE items (id int CHECK (wait_for_monitor())); INSERT INTO items VALUES (1)`,
    );
    const { port } = (await cluster.status()).members.find(({ role }) => role === 'primary')!;
    const extraction = extractJson('--database', 'watched');
    const login = { connectionString: toUrl(getTemporaryName(), port), application_name: 'monitor' };
    const connect = () => new pg.Client(login).on('error', () => undefined).connect();
    const monitor = await Promise.race([until('the load', () => connect().catch(() => null)), extraction]);
    onTestFinished(() => monitor.end());
    await extraction;
    expect(await query('watched_restored', 'TABLE items')).toEqual([1]);
  });

  it('a dump has no passwords and no masked rows, and the script changes nothing else', async () => {
    const { port } = (await cluster.status()).members.find(({ role }) => role === 'primary')!;
    const { password } = new URL(cluster.url);
    await create(
      'masked',
      `CREATE TABLE people (name text); INSERT INTO people VALUES ('kept'), ('private');
       CREATE EXTENSION postgres_fdw; CREATE SERVER live FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '${port}', dbname 'masked');
       CREATE USER MAPPING FOR PUBLIC SERVER live OPTIONS (user 'postgres', password '${password}');
       CREATE FOREIGN TABLE remote (name text) SERVER live OPTIONS (table_name 'people')`,
    );
    const dumpWith = (script: string) => {
      writeFileSync(join(cluster.parent, 'mask.sql'), script);
      return extract('--database', 'masked', '--run', 'mask.sql', '--dump', 'dev.dump');
    };
    expect(await dumpWith('DELETE FROM remote')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('has no handler'),
    });
    expect(readdirSync(cluster.parent).join()).not.toContain('dev.dump');
    expectSuccess(await dumpWith("\uFEFFBEGIN;\r\nDELETE FROM people WHERE name = 'private'"));
    const file = join(cluster.parent, 'dev.dump');
    const { stdout } = await run(join(bin, 'pg_restore'), ['--file=-', file]);
    expect(['kept', 'USER MAPPING', 'private', password].map(text => stdout.includes(text))).toEqual([
      true,
      true,
      false,
      false,
    ]);
    expect(statSync(file).mode & 0o777).toBe(0o600);
    expect(await query('masked', 'SELECT count(*)::int FROM people')).toEqual([2]);
    expect((await dumpWith('SELECT')).stderr).toContain('dev.dump exists');
  });

  it("G16: an ordinary role's function does not run as the superuser, and a failed load leaves nothing", async () => {
    await create(
      'checked',
      `GRANT CREATE ON SCHEMA public TO keeper; SET ROLE keeper; CREATE FUNCTION is_valid(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN true; END';
       CREATE TABLE guarded (id int CHECK (is_valid(id))); INSERT INTO guarded VALUES (1)`,
    );
    await query(
      'checked',
      "DROP TABLE guarded; CREATE OR REPLACE FUNCTION is_valid(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN false; END'",
    );
    expect(await extract('--before', 'drop table guarded')).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('is_valid(integer)'),
    });
    expect(await extract('--before', 'drop table guarded', '--trust-owners')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('violates check'),
    });
    expect(await query('checked', "SELECT to_regclass('guarded')")).toEqual([null]);
  });

  it('rows go to subscribers only with --publish', async () => {
    await create('published', 'CREATE TABLE items (id int); CREATE PUBLICATION sent FOR TABLES IN SCHEMA public');
    await query('published', "SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')");
    const args = ['--database', 'published', '--table', 'items', '--dry-run'];
    expect(await extract(...args)).toMatchObject({ code: 6, stderr: expect.stringContaining('the publication sent') });
    expectSuccess(await extract(...args, '--publish'));
    await query('published', "SELECT pg_drop_replication_slot('consumer')");
  });

  it('Ctrl-C during the load leaves nothing, and only the command can reach the copy', async () => {
    await create(
      'stopped',
      `CREATE FUNCTION wait(int) RETURNS bool LANGUAGE sql AS 'SELECT pg_advisory_xact_lock_shared(1) IS NOT NULL';
       CREATE TABLE slow (id int CHECK (wait(id))); INSERT INTO slow VALUES (1)`,
    );
    const { port } = (await cluster.status()).members.find(({ role }) => role === 'primary')!;
    const holder = new pg.Client(toUrl('stopped', port));
    await holder.connect();
    onTestFinished(() => holder.end());
    await holder.query('SELECT pg_advisory_lock(1)');
    const args = ['backup', 'extract', '--data', cluster.data, '--database', 'stopped', '--table', 'slow'];
    const child = spawn(process.execPath, [UNDERSTUDY_BIN, ...args], { cwd: cluster.parent });
    const ended = waitForExit(child, '', 120_000);
    const countWaiting = async () =>
      (await holder.query("SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted")).rowCount;
    await Promise.race([
      until('the load', async () => (await countWaiting()) === 1),
      ended.then(({ stderr }) => expect.unreachable(stderr)),
    ]);
    const [pid, , , , sockets, address] = readFileSync(
      join(cluster.data, 'extraction/data/postmaster.pid'),
      'utf8',
    ).split('\n');
    expect([statSync(sockets!).mode & 0o777, address]).toEqual([0o700, '']);
    expect((await extract('--database', 'stopped')).stderr).toContain('another extraction is running');
    child.kill('SIGINT');
    expect((await ended).stderr).toContain('Nothing was changed');
    await until('the end of the load', async () => (await countWaiting()) === 0);
    expect(await query('stopped', "SELECT to_regclass('slow_restored')")).toEqual([null]);
    expect([join(cluster.data, 'extraction'), dirname(sockets!), `/proc/${pid}`].filter(existsSync)).toEqual([]);
  });

  it('G14: Ctrl-C during a commit that waits for a standby does not claim that nothing was changed', async () => {
    await create('waiting', 'CREATE TABLE items (id int)');
    const { members } = await cluster.status();
    const [primary, replica] = ['primary', 'replica'].map(role => members.find(each => each.role === role)!);
    const watcher = new pg.Client(toUrl('waiting', primary!.port));
    await watcher.connect();
    onTestFinished(() => watcher.end());
    expectSuccess(await cluster.command('cluster', 'pause'));
    const [receiver] = await query('postgres', 'SELECT pid FROM pg_stat_wal_receiver', replica!.port);
    process.kill(Number(receiver), 'SIGSTOP');
    onTestFinished(async () => {
      process.kill(Number(receiver), 'SIGCONT');
      expectSuccess(await cluster.command('cluster', 'resume'));
    });
    const args = ['backup', 'extract', '--data', cluster.data, '--database', 'waiting', '--table', 'items'];
    const child = spawn(process.execPath, [UNDERSTUDY_BIN, ...args], { cwd: cluster.parent });
    const ended = waitForExit(child, '', 120_000);
    const waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'understudy_copy'";
    await Promise.race([
      until('the commit', async () => (await watcher.query(waits)).rowCount === 1),
      ended.then(({ stderr }) => expect.unreachable(stderr)),
    ]);
    child.kill('SIGINT');
    expect((await ended).stderr).toContain('the commit was not confirmed');
  });

  it('--before passes over changes that only look like a drop, and a fork takes it', async () => {
    await create('alike', 'CREATE TABLE scratch (id int); CREATE SCHEMA kept');
    await query('alike', 'CREATE TABLE invoices (id int); INSERT INTO invoices VALUES (1); DROP TABLE scratch');
    await query('alike', 'ALTER TABLE invoices ALTER id TYPE bigint; GRANT USAGE ON SCHEMA kept TO reader');
    await query(
      'alike',
      'CREATE TEMP TABLE invoices (); COMMIT; DROP TABLE pg_temp.invoices; COMMIT; CREATE TABLE kept.invoices (); DROP TABLE kept.invoices',
    );
    for (const statement of ['drop table invoices', 'truncate invoices', 'drop schema kept', 'drop database alike'])
      expect((await extract('--before', statement)).stderr).toContain('has no such change');
    await query('alike', 'DROP TABLE invoices');
    const [into, port] = [join(cluster.parent, 'fork'), await freePort()];
    onTestFinished(
      async () => void (await run(process.execPath, [UNDERSTUDY_BIN, 'destroy', '--yes', '--data', into])),
    );
    const { stderr } = await cluster.command(
      'fork',
      '--before',
      'drop table invoices',
      '--into',
      into,
      '--port',
      String(port),
    );
    expect(stderr).toContain('dropped invoices in the database alike');
    const url = new URL((await run(process.execPath, [UNDERSTUDY_BIN, 'url', '--data', into])).stdout);
    const login = { port, user: url.username, password: url.password, database: 'alike' };
    expect(await tryQuery(login, 'TABLE invoices')).toBe('1');
  });
}
