import { once } from 'node:events';
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net';
import type { CopyDifference } from '@understudy/core/import';
import { describe, expect, onTestFinished, test } from 'vitest';
import {
  CREDENTIALS,
  connect,
  createSandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { expectSuccess, run } from '../../../../test/support/program.ts';
import { has } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import type { ImportStreamingOptions } from '../../src/datadir/import-streaming.ts';
import { runLogicalImport } from '../../src/import/logical/import.ts';

const tables = (...names: string[]): string =>
  names
    .map(name => `CREATE TABLE ${name} (id serial PRIMARY KEY, n int); INSERT INTO ${name} (n) VALUES (1), (2);`)
    .join('');
const CONTENT = `SELECT oid::regclass::text, query_to_xml(format('SELECT * FROM %s t ORDER BY t', oid::regclass), true, true, '')::text
    FROM pg_class WHERE relkind IN ('r', 'm') AND oid > 16383
  UNION ALL SELECT sequencename, last_value::text FROM pg_sequences
  UNION ALL SELECT conname, convalidated::text FROM pg_constraint WHERE contype IN ('c', 'f') AND oid > 16383
  UNION ALL SELECT oid::text, lo_get(oid)::text FROM pg_largeobject_metadata
  UNION ALL SELECT rolname, rolpassword FROM pg_authid WHERE rolname = 'app' ORDER BY 1`;
const LEFTOVERS = 'SELECT slot_name FROM pg_replication_slots UNION SELECT pubname FROM pg_publication';

/** A link that drops everything silently from the first request that contains `failsAt`. */
async function startLink(port: number) {
  const [clients, servers] = [new Set<Socket>(), new Set<Socket>()];
  const listener = createServer(client => {
    const server = createConnection(port, '127.0.0.1');
    clients.add(client.on('error', () => undefined));
    servers.add(server.on('error', () => undefined));
    client.on('data', bytes => {
      link.isDown ||= link.failsAt !== null && bytes.includes(link.failsAt);
      if (link.isDown) return;
      const { beforeRequest } = link;
      if (beforeRequest === null) return void server.write(bytes);
      client.pause();
      void beforeRequest(String(bytes)).then(() => server.write(bytes, () => client.resume()));
    });
    server.on('data', bytes => link.isDown || client.write(bytes)).on('close', () => client.end());
    client.on('close', () => clients.delete(client) && server.end());
  }).listen(0, '127.0.0.1');
  await once(listener, 'listening');
  const link = {
    port: (listener.address() as AddressInfo).port,
    isDown: false,
    failsAt: null as string | null,
    beforeRequest: null as ((text: string) => Promise<void>) | null,
    /** Only the clients learn that their connections are lost. */
    restore(): void {
      for (const client of clients) client.destroy();
      clients.clear();
      [link.isDown, link.failsAt] = [false, null];
    },
  };
  onTestFinished(() => {
    for (const socket of [...clients, ...servers]) socket.destroy();
    listener.close();
  });
  return link;
}

async function start({ server }: TestMember): Promise<void> {
  await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await server.waitUntilReady(60_000);
}

/** Starts a source with this schema, and a copy of it. */
async function startCopy(schema: string, { follows = true, hasCron = false, isReplica = false } = {}) {
  const [older, newer] = [await createSandbox('system'), await createSandbox(hasCron ? 'system' : 'embedded')];
  onTestFinished(() => older.close().then(() => newer.close()));
  const settings = hasCron ? { shared_preload_libraries: 'pg_cron', 'cron.max_running_jobs': '0' } : {};
  const [old, member] = [await older.member('old', 30, { operatorSettings: settings }), await newer.member('new')];
  await startPrimary(old);
  await sql(old, schema);
  if (isReplica) {
    await old.server.fence();
    await old.server.start({ role: 'replica', upstream: null });
    await old.server.waitUntilReady(60_000);
  }
  const link = await startLink(old.spec.settings.port);
  const giveUp = new AbortController();
  const notes: string[] = [];
  const differences: CopyDifference[] = [];
  let obstacle: string | null = null;
  let hasBegun = false;
  const writers = { check: (): string | null => null };
  let request: { readonly isDryRun: boolean; readonly resolve: (answer: string) => void } | null = null;
  const answer = (text: string): true => {
    request?.resolve(text);
    request = null;
    return true;
  };
  const followOptions: ImportStreamingOptions = {
    onBegin: () => (hasBegun = true),
    onLag: () => undefined,
    onObstacle: reason => (obstacle = reason),
    getCommand: () => (request ? 'switch' : 'follow'),
    answerDryRun: () => request!.isDryRun && answer('allowed'),
    beforeCutover: async () => undefined,
    onCutoverRefused: async reason => void answer(reason),
    checkWriters: async () => writers.check(),
  };
  const source = { host: '127.0.0.1', port: link.port, database: 'postgres', password: CREDENTIALS.superuser };
  const result = runLogicalImport(member.spec, source, {
    pgDumpDirectory: older.provider.binDirectory,
    getInheritedSettings: () => settings,
    followOptions: follows ? followOptions : null,
    onCopySize: () => undefined,
    onNote: note => notes.push(note),
    onDifferences: async found => void differences.push(...found),
    signal: giveUp.signal,
  });
  const ended = result.then(() => 'done');
  const abort = async (): Promise<void> => {
    giveUp.abort();
    await ended.catch(() => undefined);
  };
  ended.catch(() => undefined);
  onTestFinished(abort);
  const waitFor = (what: string, poll: () => unknown) =>
    Promise.race([ended, until(what, poll, 60_000, () => `${obstacle}`)]);
  const ask = (isDryRun: boolean) =>
    Promise.race([ended, new Promise<string>(resolve => (request = { isDryRun, resolve }))]);
  return {
    old,
    member,
    link,
    notes,
    differences,
    writers,
    result,
    abort,
    run: async (...statements: string[]) => {
      for (const statement of statements) await sql(old, statement);
    },
    begun: () => waitFor('the copy', () => hasBegun),
    reports: (pattern: RegExp | null) =>
      waitFor(`the obstacle ${pattern}`, () => pattern?.test(obstacle ?? '') ?? obstacle === null),
    dryRun: () => ask(true),
    cutOver: () => ask(false),
    expectSameAfterCutover: async () => {
      expect(await ask(false)).toBe('done');
      await start(member);
      expect(await sql(member, CONTENT)).toEqual(await sql(old, CONTENT));
      expect(await sql(old, LEFTOVERS)).toEqual([]);
    },
  };
}

describe.runIf(has('postgresql-15'))('a logical copy', { timeout: 300_000 }, () => {
  test('G15: keeps following every table after maintenance and a restart', async () => {
    const copy = await startCopy(`${tables('a', 'b', 'c')} ALTER TABLE a ADD x int DEFAULT 1, ADD y int DEFAULT 2;
      CREATE TABLE parts (id int PRIMARY KEY REFERENCES c) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parts DEFAULT;
      CREATE MATERIALIZED VIEW m AS TABLE a; CREATE ROLE app PASSWORD 'a'; GRANT SELECT ON a TO app, pg_monitor`);
    await copy.begun();
    await copy.run(
      'ALTER TABLE b ALTER n SET NOT NULL; ALTER TABLE b ALTER n DROP NOT NULL',
      'VACUUM (FULL, ANALYZE)',
      'REINDEX TABLE CONCURRENTLY a',
      'CLUSTER b USING b_pkey; TRUNCATE c CASCADE; REFRESH MATERIALIZED VIEW m; CREATE TEMP TABLE t ()',
      "REVOKE SELECT ON a FROM app; GRANT SELECT ON a TO app; ALTER ROLE app PASSWORD 'b'",
    );
    expect(await copy.dryRun()).toBe('allowed');
    await copy.old.server.fence();
    await copy.reports(/does not answer/);
    expect(await copy.cutOver()).toMatch(/does not answer/);
    await start(copy.old);
    await copy.reports(null);
    await copy.run('INSERT INTO b (n) VALUES (3)');
    await copy.expectSameAfterCutover();
    expect(copy.notes).toEqual([expect.stringMatching(/has restarted, .* 4 tables are equal/)]);
  });

  test('G14: copies the tables again that differ after a restore of the old server, and only those', async () => {
    const copy = await startCopy(tables('same', 'undone', 'missed'));
    await copy.begun();
    const data = copy.old.spec.paths.dataDirectory;
    await copy.old.server.fence();
    expectSuccess(await run('cp', ['-a', data, `${data}.snapshot`]));
    await start(copy.old);
    await copy.run('UPDATE undone SET n = 7');
    expect(await copy.dryRun()).toBe('allowed');
    // The restored server is past its old position before the copy reaches it again.
    copy.link.isDown = true;
    await copy.old.server.fence();
    expectSuccess(await run('sh', ['-c', 'rm -r "$0" && mv "$0.snapshot" "$0"', data]));
    await start(copy.old);
    await copy.run('INSERT INTO missed (n) VALUES (3)', 'SELECT pg_switch_wal()');
    copy.link.restore();
    await copy.reports(null);
    expect(await copy.dryRun()).toBe('allowed');
    expect(copy.notes).toContainEqual(
      expect.stringMatching(/have other rows .*: postgres.public.undone$|missed, .*undone$|undone, .*missed$/),
    );
    await copy.expectSameAfterCutover();
    expect(copy.notes.join()).not.toContain('public.same');
  });

  test.each(['stopped', 'ignored'])('settles a busy table at the cutover when its writer is %s', async writer => {
    const copy = await startCopy(tables('quiet', 'busy'));
    await copy.begun();
    await copy.old.server.fence();
    await start(copy.old);
    await copy.reports(null);
    copy.link.beforeRequest = async text => {
      if (/FROM ONLY "public"."busy"/.test(text)) await copy.run('UPDATE busy SET n = n + 1');
      else if (text.includes('pg_logical_emit_message')) await copy.run('UPDATE busy SET n = n + 1');
    };
    expect(await copy.dryRun()).toBe('allowed');
    expect(copy.notes).toEqual([expect.stringMatching(/during the cutover .*: postgres.public.busy$/)]);
    copy.writers.check = () => 'is still in use';
    expect(await copy.cutOver()).toBe('is still in use');
    copy.writers.check = () => (copy.link.beforeRequest = null);
    if (writer === 'stopped') copy.link.beforeRequest = null;
    await copy.expectSameAfterCutover();
    expect(copy.notes.at(-1)).toMatch(writer === 'stopped' ? /are equal/ : /are copied during the cutover .*busy$/);
  });

  test('of a replica names the unlogged tables and sequences, and has the rest', async () => {
    const schema = `${tables('a')} CREATE UNLOGGED TABLE cache (id serial)`;
    const copy = await startCopy(schema, { follows: false, isReplica: true });
    expect((await copy.result).uncopiedRelations.map(({ name }) => name).sort()).toEqual([
      'public.cache (database postgres)',
      'public.cache_id_seq (database postgres)',
    ]);
    await start(copy.member);
    expect(await sql(copy.member, 'TABLE a')).toHaveLength(2);
  });

  test('G14: names the internal triggers that a dump leaves out', async () => {
    const copy = await startCopy(
      `${tables('a')} CREATE TABLE b (id int REFERENCES a); CREATE TABLE c (id int REFERENCES a); ALTER TABLE c DISABLE TRIGGER ALL;
       CREATE FUNCTION maintain() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
       CREATE TRIGGER own AFTER INSERT ON a EXECUTE FUNCTION maintain(); UPDATE pg_trigger SET tgisinternal = true WHERE tgname = 'own'`,
      { follows: false },
    );
    await copy.begun();
    expect(copy.differences).toEqual([
      { change: 'lost disabled triggers', objects: [expect.stringContaining('c_id_fkey')] },
      {
        change: 'lost the internal triggers that call public.maintain',
        objects: [expect.stringContaining('public.a ')],
      },
    ]);
  });

  test('names each obstacle and refuses the cutover, until the obstacle is removed', async () => {
    const copy = await startCopy(tables('a'));
    await copy.begun();
    for (const [change, reason, undo] of [
      ['CREATE INDEX i ON a (n)', /new index i in public/, 'DROP INDEX i'],
      ['ALTER TABLE a ADD x int; UPDATE a SET x = 1, n = 7', /table a .*x integer/, 'ALTER TABLE a DROP x'],
      ['GRANT SELECT ON a TO PUBLIC', /privileges on TABLE a/, 'REVOKE SELECT ON a FROM PUBLIC'],
      ['CREATE ROLE r', /new role r/, 'DROP ROLE r'],
      ['CREATE DATABASE d', /new database d/, 'DROP DATABASE d'],
    ] as const) {
      await copy.run(change);
      await copy.reports(reason);
      expect(await copy.dryRun()).toMatch(reason);
      expect(await copy.cutOver()).toMatch(reason);
      await copy.run(undo);
      await copy.reports(null);
    }
    const holder = await connect(copy.old);
    await holder.query('BEGIN; LOCK a');
    expect(await copy.dryRun()).toMatch(/process \d+ keeps locked/);
    await holder.end();
    await copy.expectSameAfterCutover();
    expect(copy.notes).toEqual([]);
  });

  test('names a changed setting of a database or of a role in it, except the one that stops writes', async () => {
    const owners = ['DATABASE postgres', 'ROLE app IN DATABASE postgres'];
    const set = (owner: string, zone: string): string => `ALTER ${owner} SET timezone = '${zone}';`;
    const copy = await startCopy(`${tables('a')} CREATE ROLE app; ${owners.map(owner => set(owner, 'UTC')).join('')}`);
    await copy.begun();
    for (const owner of owners) {
      await copy.run(set(owner, 'Asia/Tokyo'));
      expect(await copy.dryRun()).toContain(`changed setting timezone of ${owner.toLowerCase()}`);
      await copy.run(set(owner, 'UTC'));
    }
    await copy.run('ALTER DATABASE postgres SET default_transaction_read_only = on');
    await copy.expectSameAfterCutover();
  });

  test('has the right rows after migrations that leave the same definitions', async () => {
    const copy = await startCopy(`${tables(...'abcdefg')} ALTER TABLE f ADD CONSTRAINT small CHECK (n < 9);
      CREATE TABLE child (id int PRIMARY KEY REFERENCES a); INSERT INTO child VALUES (1)`);
    await copy.begun();
    const publication = (await sql(copy.old, 'TABLE pg_publication'))[0]!['pubname'] as string;
    await copy.run(
      'ALTER TABLE a ALTER n TYPE int USING n * 100',
      'VACUUM FULL a',
      'ALTER TABLE b DROP n; ALTER TABLE b ADD n int',
      `DROP TABLE c; ${tables('c')} UPDATE c SET n = 5`,
      'ALTER TABLE d RENAME n TO m; UPDATE d SET m = 5; ALTER TABLE d RENAME m TO n',
      'ALTER TABLE e RENAME TO other; UPDATE other SET n = 5; ALTER TABLE other RENAME TO e',
      'ALTER TABLE f DROP CONSTRAINT small; UPDATE f SET n = 9; UPDATE f SET n = 5; ALTER TABLE f ADD CONSTRAINT small CHECK (n < 9)',
      `ALTER PUBLICATION ${publication} DROP TABLE g; UPDATE g SET n = 5; ALTER PUBLICATION ${publication} ADD TABLE g`,
    );
    await copy.expectSameAfterCutover();
  });

  test('G18: continues after a link is lost silently at each stage', async () => {
    const copy =
      await startCopy(`${tables('a', 'b')} CREATE TABLE keyless (id int REFERENCES b); INSERT INTO keyless VALUES (1);
      SELECT lo_from_bytea(7000, 'a')`);
    for (const request of ['CREATE_REPLICATION_SLOT', 'TO STDOUT']) {
      copy.link.failsAt = request;
      await until(request, () => copy.link.isDown);
      if (request === 'TO STDOUT') await copy.reports(/does not answer/);
      copy.link.restore();
    }
    await copy.begun();
    for (const request of ['TO STDOUT', 'large objects of']) {
      copy.link.failsAt = request;
      expect(await copy.cutOver()).toMatch(/does not answer/);
      copy.link.restore();
      await copy.run("INSERT INTO a (n) VALUES (3); SELECT lo_put(7000, 0, 'b')");
    }
    await copy.expectSameAfterCutover();
  });

  test('names a failing table sync and a changed publication, and leaves no slot when it is given up', async () => {
    const copy = await startCopy(`${tables('a')} ALTER TABLE a ADD CONSTRAINT old CHECK (version() ~ 'SQL 15')`);
    await copy.reports(/keeps failing .*"old"/);
    const publication = (await sql(copy.old, 'TABLE pg_publication'))[0]!['pubname'] as string;
    await copy.run(`ALTER PUBLICATION ${publication} SET (publish = 'insert')`);
    await copy.reports(/publication .* was altered.* start again/);
    await copy.abort();
    expect(await sql(copy.old, LEFTOVERS)).toEqual([]);
  });

  test('refuses the cutover after its slot is lost, even if the slot is created again', async () => {
    const copy = await startCopy(tables('a'));
    await copy.begun();
    copy.link.isDown = true;
    await copy.run(
      'SELECT pg_terminate_backend(active_pid, 60000), pg_drop_replication_slot(slot_name) FROM pg_replication_slots',
    );
    copy.link.restore();
    await copy.reports(/lost the replication slot/);
    await copy.run("SELECT pg_create_logical_replication_slot(pubname, 'pgoutput') FROM pg_publication");
    expect(await copy.cutOver()).toMatch(/lost the replication slot/);
  });

  test.runIf(has('pg_cron')).each([false, true])(
    'G16: takes pg_cron and event triggers, and fires none (follows: %s)',
    async follows => {
      const trigger = (
        name: string,
        called: string,
      ): string => `CREATE EVENT TRIGGER ${name} ON ddl_command_end EXECUTE FUNCTION ${called}();
      ALTER EVENT TRIGGER ${name} ENABLE ALWAYS; COMMENT ON EVENT TRIGGER ${name} IS 'kept';`;
      const body = `RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN ASSERT current_setting('wal_receiver_timeout') <> '10min', 'fired in the copy'; END $$`;
      const copy = await startCopy(
        `${tables('a')} CREATE MATERIALIZED VIEW m AS TABLE a; CREATE EXTENSION pg_cron; SELECT cron.schedule('0 0 30 2 *', 'SELECT 1');
      CREATE FUNCTION provided() ${body}; ${trigger('a', 'provided')} CREATE ROLE admin SUPERUSER; SET ROLE admin;
      CREATE FUNCTION own() ${body}; ${trigger('b', 'provided')} ${trigger('"ç"', 'own')} ALTER ROLE admin NOSUPERUSER`,
        { follows, hasCron: true },
      );
      await copy.expectSameAfterCutover();
      const triggers = await sql(
        copy.member,
        "SELECT concat_ws(' ', evtname, evtenabled, evtowner::regrole) AS t FROM pg_event_trigger ORDER BY evtname",
      );
      expect(triggers.map(({ t }) => t)).toEqual(['a A postgres', 'b A postgres', 'ç D postgres']);
      expect(copy.notes).toEqual([expect.stringContaining('ALTER EVENT TRIGGER "ç" ENABLE ALWAYS')]);
    },
  );
});
