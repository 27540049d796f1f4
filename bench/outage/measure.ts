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
/** A cluster that has just started, and the clients' first logins, keep the cores busy for some seconds. */
const WARMUP_MS = 6000;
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
  /** In the order of `READ_STYLES`. With several routers, each is the longest pause at any of them. */
  readonly readers: readonly ClientResult[];
}

/** A row of the benchmark's table. */
export interface OutageResult extends OutageMeasurement, Pick<Outage, 'description' | 'targetShare'> {
  readonly hasLargeRows: boolean;
  /** The writer's pause of which `targetShare` is a share. */
  readonly referenceMs: number;
  /** How long etcd had no leader, which is added to the target. */
  readonly electionMs?: number;
}

export interface OutageTargets {
  /** The first router has a writer, and each has the readers. */
  readonly routerUrls: readonly string[];
  readonly primary: pg.ClientConfig;
  readonly replica: pg.ClientConfig;
}

/** Measures one outage, including the cluster's recovery from it. */
export async function measureOutage(
  cluster: OutageCluster,
  outage: Outage,
  hasLargeRows: boolean,
): Promise<OutageMeasurement> {
  const status = await cluster.waitUntilSettled();
  const [primary, replica] = [primaryOf(status), status.members.find(({ role }) => role === 'replica')!];
  const targets = {
    routerUrls: [cluster.url],
    primary: cluster.directLogin(primary),
    replica: cluster.directLogin(replica),
  };
  return await measurePauses(targets, hasLargeRows, async () => {
    await outage.inject(primary);
    await cluster.waitUntilSettled();
  });
}

/** Runs the clients while `disturb` does. A second writer bypasses the routers, whose readers must see its rows too. */
export async function measurePauses(
  { routerUrls, primary, replica }: OutageTargets,
  hasLargeRows: boolean,
  disturb: () => Promise<void>,
): Promise<OutageMeasurement> {
  const routers = routerUrls.map(connectionString => ({ connectionString }));
  await queryOnce(
    routers[0]!,
    `drop table if exists posts; create table posts(id int primary key, body text);
     alter table posts alter body set storage external`,
  );
  await until('the table on the replica', () => queryOnce(replica, READ_SQL).catch(() => null));
  let [lastId, acknowledgedId, isWarm, isStopped] = [0, 0, false, false];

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
      if (isWarm) result.pauseMs = Math.max(result.pauseMs, performance.now() - succeededAtMs);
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
    repeat({ ...primary, query_timeout: 15_000, connectionTimeoutMillis: 15_000 }, write),
    repeat(routers[0]!, write),
    repeat(replica, read('autocommit')),
    ...READ_STYLES.map(async style => combine(await Promise.all(routers.map(router => repeat(router, read(style)))))),
  ]);
  try {
    await sleep(WARMUP_MS);
    isWarm = true;
    await disturb();
    await sleep(COOLDOWN_MS);
  } finally {
    isStopped = true;
  }
  const [, writer, replicaClient, ...readers] = await clients;
  return { writer, replicaClient, readers };
}

function combine(results: readonly ClientResult[]): ClientResult {
  return results.reduce((a, b) => ({
    pauseMs: Math.max(a.pauseMs, b.pauseMs),
    failures: a.failures + b.failures,
    staleReads: a.staleReads + b.staleReads,
  }));
}
