import { execFileSync } from 'node:child_process';
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import {
  availableProviders,
  CREDENTIALS,
  connect,
  createSandbox,
  eventually,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { cloneServer, rewindServer, saveDivergedWalFiles } from '../../../src/postgres/index.ts';
import { runCommand } from '../../../src/postgres/os/command.ts';

const TIMEOUT_MS = 60_000;

/** Every kind of relation, including TOASTed values. */
const SCHEMA = `
  CREATE TABLE t (id serial PRIMARY KEY, n int, tags int[], place point, note text);
  CREATE INDEX ON t USING hash (n); CREATE INDEX ON t USING gin (tags); CREATE INDEX ON t USING gist (place);
  CREATE INDEX ON t USING spgist (place); CREATE INDEX ON t USING brin (n);
  CREATE MATERIALIZED VIEW sums AS SELECT sum(n) FROM t;
  CREATE TABLE shrinks AS SELECT generate_series(1, 20000) i; CREATE TABLE goes AS SELECT 1 i; CREATE TABLE emptied AS SELECT 1 i`;
const rowsFrom = (first: number): string => `
  INSERT INTO t (n, tags, place, note) SELECT i, ARRAY[i % 7, i], point(i, i),
    CASE WHEN i % 100 = 0 THEN (SELECT string_agg(md5(i::text || j), '') FROM generate_series(1, 300) j) END FROM generate_series(${first}, ${first + 999}) i`;

const addressOf = ({ spec }: TestMember) => ({ host: '127.0.0.1', port: spec.settings.port });
const rewindFrom = (source: TestMember, member: TestMember) =>
  rewindServer(member.spec, { source: addressOf(source), slotName: member.id });

async function runAll(member: TestMember, ...texts: readonly string[]): Promise<void> {
  for (const text of texts) await sql(member, text);
}

async function start(member: TestMember, primary: TestMember | null): Promise<void> {
  await member.server.start({
    role: 'replica',
    upstream: primary && { ...addressOf(primary), applicationName: member.id, slotName: null },
  });
  await member.server.waitUntilReady(TIMEOUT_MS);
}

async function waitForReplay(primary: TestMember, replica: TestMember): Promise<void> {
  const [row] = await sql(primary, 'SELECT pg_current_wal_flush_lsn() AS lsn');
  await eventually(
    async () => (await sql(replica, `SELECT WHERE pg_last_wal_replay_lsn() >= '${row!['lsn']}'`)).length,
    'replay',
  );
}

async function takeOver(primary: TestMember, replica: TestMember, timeline: number): Promise<void> {
  await waitForReplay(primary, replica);
  await replica.server.stopReceivingWal(TIMEOUT_MS);
  await replica.server.promote(timeline, TIMEOUT_MS);
  await replica.server.setSynchronousNames({ kind: 'none' }, TIMEOUT_MS);
}

/** Returns digests of all tables and of queries that use each index. */
async function digestContent(member: TestMember): Promise<unknown> {
  const client = await connect(member);
  const { rows } = await client.query(
    `SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'm') ORDER BY 1`,
  );
  await client.query('SET enable_seqscan = off; SET jit = off');
  const found = ['id > 0', 'n = 500', 'n > 900', `tags @> '{3}'`, `place <@ box '(0,0),(9000,9000)'`].map(
    where => `(SELECT * FROM t WHERE ${where})`,
  );
  const content: Record<string, unknown> = {};
  for (const from of [
    ...rows.map(({ relname }) => relname),
    'pg_authid',
    '(SELECT datname FROM pg_database)',
    ...found,
  ])
    content[from] = (
      await client.query(`SELECT count(*), md5(string_agg(r::text, '' ORDER BY r::text)) FROM ${from} r`)
    ).rows;
  await client.end();
  return content;
}

describe.each(availableProviders())('a rewind with the %s provider', kind => {
  let sandbox: Sandbox;
  let old: TestMember;
  let next: TestMember;

  const member = (id: string) =>
    sandbox.member(id, 30, { operatorSettings: { autovacuum: 'off', wal_compression: 'on' } });
  async function addReplica(primary: TestMember, id: string): Promise<TestMember> {
    const replica = await member(id);
    await cloneServer(replica.spec, {
      source: addressOf(primary),
      systemId: await primary.server.systemId(),
      slotName: null,
    });
    await start(replica, primary);
    return replica;
  }

  async function expectSameContent(rewound: TestMember, source: TestMember): Promise<void> {
    await start(rewound, null);
    expect(await digestContent(rewound)).toEqual(await digestContent(source));
  }

  async function diverge(): Promise<void> {
    await takeOver(old, next, 2);
    await runAll(
      old,
      rowsFrom(2000),
      'UPDATE t SET n = -n WHERE id % 3 = 0',
      'DELETE FROM shrinks WHERE i > 500',
      'VACUUM t, shrinks',
    );
    await runAll(
      old,
      'DROP TABLE goes',
      'TRUNCATE emptied',
      'REFRESH MATERIALIZED VIEW sums',
      'CREATE ROLE lost',
      'VACUUM FULL pg_class',
    );
    await runAll(old, 'CREATE DATABASE lost');
    await runAll(
      next,
      rowsFrom(5000),
      'DELETE FROM t WHERE id BETWEEN 100 AND 200',
      'CREATE TABLE later AS SELECT 1 i',
    );
  }

  beforeEach(async () => {
    sandbox = await createSandbox(kind);
    old = await member('n1');
    await startPrimary(old);
    await runAll(old, SCHEMA, rowsFrom(1));
    next = await addReplica(old, 'n2');
  });
  afterEach(() => sandbox.close());

  // Only the system provider ships pg_rewind.
  if (kind === 'system') {
    test('produces the same bytes as pg_rewind', async () => {
      await diverge();
      await old.server.stop(TIMEOUT_MS);
      const ours = old.spec.paths.dataDirectory;
      const theirs = `${ours}.theirs`;
      execFileSync('cp', ['-a', ours, theirs]);
      await rewindFrom(next, old);
      const args = [
        '--no-sync',
        '-D',
        theirs,
        `--source-server=host=127.0.0.1 port=${addressOf(next).port} user=postgres`,
      ];
      const options = { timeoutMs: TIMEOUT_MS, env: { PGPASSWORD: CREDENTIALS.superuser } };
      expect(
        await runCommand(sandbox.account, join(sandbox.provider.binDirectory, 'pg_rewind'), args, options),
      ).toMatchObject({ exitCode: 0 });
      const filesIn = (directory: string): string[] =>
        readdirSync(directory, { recursive: true, encoding: 'utf8' })
          .filter(path => /^(base\/\d+|global|pg_xact)\/(\d|pg_filenode)/.test(path))
          .sort();
      expect(filesIn(ours)).toEqual(filesIn(theirs));
      expect(
        filesIn(ours).filter(path => !readFileSync(join(ours, path)).equals(readFileSync(join(theirs, path)))),
      ).toEqual([]);
      await expectSameContent(old, next);
    });

    test('is refused if only the source has checksums', async () => {
      await takeOver(old, next, 2);
      await old.server.stop(TIMEOUT_MS);
      execFileSync(join(sandbox.provider.binDirectory, 'pg_checksums'), [
        '--disable',
        '--no-sync',
        old.spec.paths.dataDirectory,
      ]);
      await expect(rewindFrom(next, old)).rejects.toThrow('only one of the two has data checksums');
    });
    return;
  }

  test('undoes the changes of a crashed primary to every kind of relation, and fetches no unchanged table', async () => {
    await runAll(
      old,
      `CREATE TABLE large WITH (fillfactor = 10) AS SELECT repeat('x', 700) FROM generate_series(1, 6000)`,
      'SELECT pg_switch_wal()',
    );
    await runAll(old, 'UPDATE t SET n = n + 1 WHERE id % 5 = 0');
    await diverge();
    await old.server.fence();
    expect(await rewindFrom(next, old)).toBeLessThan(3000 * 8192);
    await expectSameContent(old, next);
  });

  test('leaves no rows of an unlogged table in a table that has the same relfilenode on the source', async () => {
    await takeOver(old, next, 2);
    const fileOf = async (server: TestMember, table: string) =>
      Number((await sql(server, `SELECT pg_relation_filenode('${table}') AS n`))[0]!['n']);
    await runAll(next, 'CREATE TABLE orders (i int)', `COPY orders FROM PROGRAM 'seq 30000'`);
    const number = await fileOf(next, 'orders');
    await runAll(old, `DO $$ BEGIN WHILE lo_create(0) < ${number - 1} LOOP END LOOP; END $$`);
    await runAll(old, 'CREATE UNLOGGED TABLE staging AS SELECT generate_series(-100000, -1)');
    expect(await fileOf(old, 'staging')).toBe(number);
    await old.server.stop(TIMEOUT_MS);
    await rewindFrom(next, old);
    await expectSameContent(old, next);
  });

  test('rewinds a second primary that has no checkpoint on its timeline, and saves the WAL of that timeline', async () => {
    const third = await addReplica(old, 'n3');
    // These dirty pages make the checkpoint after a promotion take minutes.
    await runAll(old, 'UPDATE shrinks SET i = -i', rowsFrom(7000));
    await takeOver(old, next, 2);
    await takeOver(old, third, 3);
    await runAll(next, rowsFrom(2000));
    await runAll(third, rowsFrom(5000));
    await next.server.fence();
    const kept = await saveDivergedWalFiles(next.spec, { forkLsn: 0n, name: 'lost', maxBytes: 1e9 });
    expect(kept.segments).toContainEqual(expect.stringMatching(/^00000002[0-9A-F]{16}$/));
    expect(kept.segments).toContain('00000002.history');
    const [segment] = await sql(third, `SELECT setting::int AS bytes FROM pg_settings WHERE name = 'wal_segment_size'`);
    expect(kept.bytes).toBe((kept.segments.length - 1) * Number(segment?.['bytes']));
    await rewindFrom(third, next);
    await expectSameContent(next, third);
  });

  test('changes nothing if the source fails midway, or has created a database with STRATEGY file_copy', async () => {
    await takeOver(old, next, 2);
    await runAll(old, 'INSERT INTO goes VALUES (2)');
    await old.server.stop(TIMEOUT_MS);
    const unreadable = join(next.spec.paths.dataDirectory, 'pg_xact', 'unreadable');
    writeFileSync(unreadable, 'x', { mode: 0 });
    await expect(rewindFrom(next, old)).rejects.toMatchObject({ code: 'query-failed' });
    rmSync(unreadable);
    await runAll(next, 'CREATE DATABASE copied STRATEGY file_copy');
    await expect(rewindFrom(next, old)).rejects.toThrow('file by file');
    await start(old, null);
    expect(await sql(old, 'SELECT i FROM goes')).toEqual([{ i: 1 }, { i: 2 }]);
  });

  test('is refused without changes if a transaction that only one side committed is older than the last checkpoint', async () => {
    const writer = await connect(old);
    await writer.query('BEGIN; INSERT INTO goes VALUES (2)');
    await runAll(old, 'CHECKPOINT');
    await waitForReplay(old, next);
    await runAll(next, 'CHECKPOINT');
    await takeOver(old, next, 2);
    await writer.query('COMMIT');
    await next.server.fence();
    await expect(rewindFrom(old, next)).rejects.toThrow('older than');
    await next.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await next.server.waitUntilReady(TIMEOUT_MS);
    await old.server.stop(TIMEOUT_MS);
    await expect(rewindFrom(next, old)).rejects.toMatchObject({
      code: 'rewind-impossible',
      message: expect.stringContaining('older than'),
    });
    await start(old, null);
    expect(await sql(old, 'SELECT i FROM goes')).toEqual([{ i: 1 }, { i: 2 }]);
  });
});
