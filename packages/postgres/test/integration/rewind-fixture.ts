import { afterEach, beforeEach, expect } from 'vitest';
import {
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { cloneServer } from '../../src/datadir/clone.ts';
import { rewindServer } from '../../src/rewind/rewind.ts';

export const TIMEOUT_MS = 60_000;

/** Every kind of relation, including TOASTed values. */
const SCHEMA = `
  CREATE TABLE t (id serial PRIMARY KEY, n int, tags int[], place point, note text);
  CREATE INDEX ON t USING hash (n); CREATE INDEX ON t USING gin (tags); CREATE INDEX ON t USING gist (place);
  CREATE INDEX ON t USING spgist (place); CREATE INDEX ON t USING brin (n);
  CREATE MATERIALIZED VIEW sums AS SELECT sum(n) FROM t;
  CREATE TABLE shrinks AS SELECT generate_series(1, 20000) i; CREATE TABLE goes AS SELECT 1 i; CREATE TABLE emptied AS SELECT 1 i`;
export const rowsFrom = (first: number): string => `
  INSERT INTO t (n, tags, place, note) SELECT i, ARRAY[i % 7, i], point(i, i),
    CASE WHEN i % 100 = 0 THEN (SELECT string_agg(md5(i::text || j), '') FROM generate_series(1, 300) j) END FROM generate_series(${first}, ${first + 999}) i`;

export const addressOf = ({ spec }: TestMember): { host: string; port: number } => ({
  host: '127.0.0.1',
  port: spec.settings.port,
});
export const rewindFrom = (source: TestMember, member: TestMember): Promise<number> =>
  rewindServer(member.spec, { source: addressOf(source), slotName: member.id });

export async function runAll(member: TestMember, ...texts: readonly string[]): Promise<void> {
  for (const text of texts) await sql(member, text);
}

export async function start(member: TestMember, primary: TestMember | null): Promise<void> {
  await member.server.start({
    role: 'replica',
    upstream: primary && { ...addressOf(primary), applicationName: member.id, slotName: null },
  });
  await member.server.waitUntilReady(TIMEOUT_MS);
}

export async function waitForReplay(primary: TestMember, replica: TestMember): Promise<void> {
  const [row] = await sql(primary, 'SELECT pg_current_wal_flush_lsn() AS lsn');
  await until(
    'replay',
    async () => (await sql(replica, `SELECT WHERE pg_last_wal_replay_lsn() >= '${row!['lsn']}'`)).length,
  );
}

export async function takeOver(primary: TestMember, replica: TestMember, timeline: number): Promise<void> {
  await waitForReplay(primary, replica);
  await replica.server.stopReceivingWal(TIMEOUT_MS);
  await replica.server.promote(timeline, AbortSignal.timeout(TIMEOUT_MS));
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

export let sandbox: Sandbox;
export let old: TestMember;
export let next: TestMember;

const member = (id: string) =>
  sandbox.member(id, 30, { operatorSettings: { autovacuum: 'off', wal_compression: 'on' } });
export async function addReplica(primary: TestMember, id: string): Promise<TestMember> {
  const replica = await member(id);
  await cloneServer(replica.spec, {
    source: addressOf(primary),
    systemId: await primary.server.systemId(),
    slotName: null,
  });
  await start(replica, primary);
  return replica;
}

export async function expectSameContent(rewound: TestMember, source: TestMember): Promise<void> {
  await start(rewound, null);
  expect(await digestContent(rewound)).toEqual(await digestContent(source));
}

export async function diverge(): Promise<void> {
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
  await runAll(next, rowsFrom(5000), 'DELETE FROM t WHERE id BETWEEN 100 AND 200', 'CREATE TABLE later AS SELECT 1 i');
}

/** Gives each test a primary, `old`, and its replica, `next`. */
export function useRewindFixture(kind: 'embedded' | 'system'): void {
  beforeEach(async () => {
    sandbox = await createSandbox(kind);
    old = await member('n1');
    await startPrimary(old);
    await runAll(old, SCHEMA, rowsFrom(1));
    next = await addReplica(old, 'n2');
  });
  afterEach(() => sandbox.close());
}
