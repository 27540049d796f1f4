// Shared setup for tests that kill the primary while clients are working through the router.

import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach } from 'vitest';
import { failOverTo } from './failing-over.ts';
import { type Received } from '../support/wire-client.ts';
import { eventually, type Member, sql } from './postgres-fixture.ts';
import { lastRoute, openProxyOn, optionsWith, type ProxyBench } from './proxy-fixture.ts';
import { StoppedCluster } from './stopped-cluster.ts';

export const OPTIONS = { holdTimeoutMs: 20_000 };

let stopped: StoppedCluster;
export let on: ProxyBench;
export let n2: Member;
export let n3: Member;

/** Gives each test in the file its own primary and two replicas, behind a proxy. */
export function useClusterToLose(): void {
  beforeAll(async () => {
    stopped = await StoppedCluster.make(2, async primary => {
      await sql(primary, 'CREATE TABLE t (i int PRIMARY KEY)');
      await sql(primary, 'CREATE TABLE post (id serial PRIMARY KEY, title text, "byWhom" text)');
      await sql(
        primary,
        'CREATE TABLE note (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, post int REFERENCES post, at timestamptz DEFAULT now())',
      );
    });
  });
  afterAll(() => stopped?.close());

  beforeEach(async () => {
    on = await openProxyOn(await stopped.open(), OPTIONS);
    [n2, n3] = on.replicas as [Member, Member];
  });

  afterEach(() => on?.close());
}

export const rows = async (): Promise<unknown[]> => (await sql(n2, 'SELECT i FROM t ORDER BY i')).map(row => row['i']);

/** Kills the primary and promotes n2. Before the router learns of the promotion, other clients write to n2 and so reuse the last transaction IDs of the old primary. */
export async function lose(): Promise<void> {
  await on.primary.server.fence();
  await failOverTo(on, n2, n3, async () => {
    for (let i = 100; i < 105; i++) await sql(n2, `INSERT INTO t VALUES (${i})`);
  });
}

/** Waits until the router has loaded the database's catalog. Until then it must assume that a rule may rewrite a simple-protocol write into several statements. */
export async function definitionsKnown(c: pg.Client): Promise<void> {
  await eventually(async () => {
    await c.query('select i from t');
    return !(await lastRoute(c)).startsWith(on.primary.id);
  }, 'a read goes to a replica');
}

/** Suspends the backend that serves the router's catalog queries, so that the router gets no more catalog updates from this primary. */
export async function withholdDefinitions(): Promise<void> {
  const asking = "SELECT pid FROM pg_stat_activity WHERE usename = 'understudy_router' AND datname = 'postgres' AND state = 'idle'";
  const { pid } = await eventually(async () => (await sql(on.primary, asking))[0], 'its connection is idle');
  process.kill(Number(pid), 'SIGSTOP');
}

/** Shortens the wait for a fresh replica. Use it before a read that no replica will be fresh enough to serve. */
export const waitForNoReplica = (): Promise<void> => on.proxy.reload(optionsWith({ ...OPTIONS, freshWaitMs: 20 }));

export const run = (text: string): Buffer => Buffer.concat([frontend.parse('', text), frontend.bind('', ''), frontend.execute()]);
export const types = (answers: readonly Received[]): string => answers.map(({ type }) => type).join('');
