// Runs the clients of the outage benchmark through one fault, and finds the longest pause of each.

import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import {
  queryOnce,
  READ_STYLES,
  type ReadStyle,
  ReconnectingClient,
  readInStyle,
} from '../../test/consistency/outage-clients.ts';
import { primaryOf } from '../../test/support/cluster.ts';
import { until } from '../../test/support/wait.ts';
import type { Outage, OutageCluster } from './clusters.ts';

const PAUSE_MS = 10;
const WARMUP_MS = 2000;
const COOLDOWN_MS = 1000;
/** The WAL of a large row spans many pages, so what a replica has received often ends inside a record. */
const LARGE_ROW_BYTES = 200_000;
const READ_SQL = 'select max(id) as id from posts';

export interface ClientResult {
  /** The longest time between two successes. */
  readonly pauseMs: number;
  readonly failures: number;
  readonly staleReads: number;
}

export interface OutageMeasurement {
  readonly writer: ClientResult;
  /** Reads from one replica without a router, as behind HAProxy, and so may be stale. */
  readonly replicaClient: ClientResult;
  /** In the order of `READ_STYLES`. */
  readonly readers: readonly ClientResult[];
}

/** A second writer bypasses the router, whose readers must see those rows too. */
export async function measureOutage(
  cluster: OutageCluster,
  outage: Outage,
  hasLargeRows: boolean,
): Promise<OutageMeasurement> {
  const status = await cluster.waitUntilSettled();
  const [primary, replica] = [primaryOf(status), status.members.find(({ role }) => role === 'replica')!];
  const router = { connectionString: cluster.url };
  await queryOnce(
    router,
    `drop table if exists posts; create table posts(id int primary key, body text);
     alter table posts alter body set storage external`,
  );
  await until('the table on the replica', () => queryOnce(cluster.directLogin(replica), READ_SQL).catch(() => null));
  let [lastId, acknowledgedId, isStopped] = [0, 0, false];

  const write = async (client: ReconnectingClient): Promise<boolean> => {
    const id = ++lastId;
    await client.query(`insert into posts values (${id}, repeat('x', ${hasLargeRows ? LARGE_ROW_BYTES : 10}))`);
    acknowledgedId = Math.max(acknowledgedId, id);
    return false;
  };
  const read = (style: ReadStyle) => async (client: ReconnectingClient) => {
    const expectedId = acknowledgedId;
    const [row] = await readInStyle<{ id: number | null }>(client, style, READ_SQL);
    return (row!.id ?? 0) < expectedId;
  };
  /** `step` resolves to true if it was a stale read. */
  const repeat = async (config: pg.ClientConfig, step: (client: ReconnectingClient) => Promise<boolean>) => {
    const client = new ReconnectingClient(config);
    const result = { pauseMs: 0, failures: 0, staleReads: 0 };
    let succeededAtMs = performance.now();
    const endPause = (): void => {
      result.pauseMs = Math.max(result.pauseMs, performance.now() - succeededAtMs);
      succeededAtMs = performance.now();
    };
    for (; !isStopped; await sleep(PAUSE_MS)) {
      try {
        if (await step(client)) result.staleReads += 1;
        endPause();
      } catch {
        result.failures += 1;
      }
    }
    endPause();
    client.close();
    return result;
  };

  const clients = Promise.all([
    // A primary that was cut off may never answer.
    repeat({ ...cluster.directLogin(primary), query_timeout: 15_000, connectionTimeoutMillis: 15_000 }, write),
    repeat(router, write),
    repeat(cluster.directLogin(replica), read('autocommit')),
    ...READ_STYLES.map(style => repeat(router, read(style))),
  ]);
  try {
    await sleep(WARMUP_MS);
    await outage.inject(primary);
    await cluster.waitUntilSettled();
    await sleep(COOLDOWN_MS);
  } finally {
    isStopped = true;
  }
  const [, writer, replicaClient, ...readers] = await clients;
  return { writer, replicaClient, readers };
}
