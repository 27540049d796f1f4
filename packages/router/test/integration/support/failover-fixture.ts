// Shared setup for tests that kill the primary while clients are working through the router.

import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach } from 'vitest';
import { ClusterTemplate } from '../../../../../test/support/cluster-template.ts';
import { failOverTo, waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyOn,
  testProxyOptions,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { type ReceivedMessage } from '../../../../../test/support/wire-client.ts';
import { runStatements } from './statement-results.ts';

export const FAILOVER_OPTIONS = { holdTimeoutMs: 20_000 };

let template: ClusterTemplate;
export let fixture: ProxyFixture;
export let n2: TestMember;
export let n3: TestMember;

/** Gives each test in the file its own primary and two replicas, behind a proxy. */
export function useFailoverFixture(): void {
  beforeAll(async () => {
    template = await ClusterTemplate.create(2, async primary => {
      await sql(primary, 'CREATE TABLE t (i int PRIMARY KEY)');
      await sql(primary, 'CREATE TABLE post (id serial PRIMARY KEY, title text, "byWhom" text)');
      await sql(
        primary,
        'CREATE TABLE note (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, post int REFERENCES post, at timestamptz DEFAULT now())',
      );
    });
  });
  afterAll(() => template?.close());

  beforeEach(async () => {
    const cluster = await template.startCopy();
    await cluster.primary.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n2_t1', 'n3_t1'] }, 60_000);
    fixture = await startProxyOn(cluster, FAILOVER_OPTIONS);
    [n2, n3] = fixture.replicas as [TestMember, TestMember];
  });

  afterEach(() => fixture?.close());
}

export const rowsOnNewPrimary = async (): Promise<unknown[]> =>
  (await sql(n2, 'SELECT i FROM t ORDER BY i')).map(row => row['i']);

/**
 * Kills the primary and promotes n2. Before the router learns of the promotion, other clients write to n2 and so reuse
 * the last transaction IDs of the old primary.
 */
export async function killPrimaryAndFailOver(): Promise<void> {
  await fixture.primary.server.fence();
  await failOverTo(fixture, n2, n3, async () => {
    for (let i = 100; i < 105; i++) await sql(n2, `INSERT INTO t VALUES (${i})`);
  });
}

/**
 * Waits until the router has loaded the database's catalog. Until then it must assume that a rule may rewrite a
 * simple-protocol write into several statements.
 */
export async function waitForCatalog(c: pg.Client): Promise<void> {
  await until('a read goes to a replica', async () => {
    await c.query('select i from t');
    return !(await lastRoute(c)).startsWith(fixture.primary.id);
  });
}

/**
 * Suspends the backend that serves the router's catalog queries, so that the router gets no more catalog updates from
 * this primary. Returns a function that resumes the backend.
 */
export async function blockCatalogRefresh(): Promise<() => void> {
  const findCatalogBackend =
    "SELECT pid FROM pg_stat_activity WHERE usename = 'understudy_router' AND datname = 'postgres' AND state = 'idle'";
  const { pid } = await until(
    'its connection is idle',
    async () => (await sql(fixture.primary, findCatalogBackend))[0],
  );
  process.kill(Number(pid), 'SIGSTOP');
  return () => void process.kill(Number(pid), 'SIGCONT');
}

/** Waits until the router has read the catalog again. It creates a table of this name for that purpose. */
export async function waitForCatalogRefresh(table = 'refreshed'): Promise<void> {
  await sql(fixture.primary, `CREATE TABLE ${table} ()`);
  const c = await connectClient(fixture);
  await until('the router knows the new table', async () => {
    await c.query(`table ${table}`);
    return !(await lastRoute(c)).startsWith(fixture.primary.id);
  });
}

/** Shortens the wait for a fresh replica. Use it before a read that no replica will be fresh enough to serve. */
export const shortenReplicaWait = (): Promise<void> =>
  fixture.proxy.reload(testProxyOptions({ ...FAILOVER_OPTIONS, freshWaitMs: 20 }));

export const extendedQuery = (text: string): Buffer =>
  Buffer.concat([frontend.encodeParse('', text), frontend.encodeBind('', ''), frontend.encodeExecute()]);
export const messageTypes = (messages: readonly ReceivedMessage[]): string => messages.map(({ type }) => type).join('');

/**
 * Starts a commit that blocks waiting for a synchronous standby. With `wal` set to `'lost'`, its WAL does not reach
 * any replica either.
 */
export async function blockCommit<T>(
  wal: 'replicated' | 'lost',
  commit: () => Promise<T>,
): Promise<{ readonly outcome: Promise<T> }> {
  if (wal === 'lost') for (const replica of [n2, n3]) await replica.server.stopReceivingWal(5_000);
  await fixture.primary.server.setSynchronousNames({ kind: 'blocked' }, 60_000);
  const outcome = commit();
  await until(
    'the commit waits',
    async () =>
      (await sql(fixture.primary, "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event = 'SyncRep'")).length === 1,
  );
  if (wal === 'replicated') await waitForReplicaCatchUp(fixture);
  return { outcome };
}

export const COMMITTED = 'COMMIT [] I';

export async function setUp(text: string): Promise<void> {
  await sql(fixture.primary, text);
  await waitForReplicaCatchUp(fixture);
}

/** Returns a new client that has run these statements in an open transaction on the primary. */
export async function openTransaction(...texts: string[]): Promise<pg.Client> {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  for (const text of ["set understudy.route = 'primary'", 'begin', ...texts]) await c.query(text);
  return c;
}

export const commit = async (c: pg.Client): Promise<string | undefined> => (await runStatements(c, ['commit']))[0];
