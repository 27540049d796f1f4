// Measures how the page's throughput changes as the cluster gets more replicas, and as its catalog grows.

import { setTimeout as sleep } from 'node:timers/promises';
import { buildTenantSql } from '../../test/support/large-catalog.ts';
import type { BenchCluster } from '../lib/cluster.ts';
import { ServerCpuCaps } from '../lib/cpu-cap.ts';
import { memoryBytes } from '../lib/process-times.ts';
import type { BenchEnvironment } from '../lib/scenario.ts';
import { median } from '../lib/stats.ts';
import type { Peer } from '../peers/peer.ts';
import { type Load, runLoad } from './load.ts';

/** The share of one core that each server gets while replicas are compared. */
export const CPU_CAP = 0.15;
/** The same number at every size, because a server's efficiency depends on its number of clients. */
const CLIENTS_PER_REPLICA = 8;
/** Capped servers reach their steady rate only after this long, so the first seconds of a run do not count. */
const CAPPED_RAMP_SECONDS = 3;
const RELATIONS_PER_TENANT = 100;
const NEW_TABLE_TIMEOUT_MS = 10_000;

export interface GrowthBench {
  readonly cluster: BenchCluster;
  readonly router: Peer;
  readonly environment: BenchEnvironment;
  readonly rounds: number;
}

export interface ScalingResult {
  readonly replicas: number;
  readonly pagesPerSecond: number;
}

export interface CatalogResult {
  /** Tables and views in addition to the blog's. */
  readonly relations: number;
  readonly pagesPerSecond: number;
  /** From the end of a CREATE TABLE until a replica has answered a read of that table. */
  readonly newTableMs: number;
  readonly routerMegabytes: number;
}

/** Resizes the cluster, and measures the page in a transaction. Throws if the CPU cannot be capped. */
export async function measureScaling(bench: GrowthBench, replicas: number): Promise<ScalingResult> {
  await bench.cluster.resizeTo(replicas);
  const load: Load = { script: 'transaction', clients: CLIENTS_PER_REPLICA * replicas };
  // A new replica has empty caches, and would take long to fill them under the cap.
  await runLoad(load, bench.router, bench.environment);
  const caps = new ServerCpuCaps(CPU_CAP);
  try {
    caps.applyTo(bench.cluster.postmasterPids);
    const measuredSeconds = bench.rounds * bench.environment.seconds;
    const environment = { ...bench.environment, seconds: CAPPED_RAMP_SECONDS + measuredSeconds };
    const rates: number[] = [];
    await runLoad(load, bench.router, environment, ({ tps }) => rates.push(tps));
    return { replicas, pagesPerSecond: median(rates.slice(-measuredSeconds)) };
  } finally {
    caps.release();
  }
}

/** Adds tenants' schemas until there are this many relations, and measures the page in autocommit. */
export async function measureCatalog(bench: GrowthBench, relations: number): Promise<CatalogResult> {
  const { cluster, rounds } = bench;
  await cluster.resizeTo(2);
  await cluster.withClient(cluster.primary, async client => {
    const existing = (await client.query("SELECT FROM pg_namespace WHERE nspname LIKE 'tenant%'")).rowCount ?? 0;
    for (let tenant = existing; tenant < relations / RELATIONS_PER_TENANT; tenant++)
      await client.query(buildTenantSql(tenant));
  });
  await cluster.waitForReplicas();
  // The first new table also waits for the router to load the tenants, so its time does not count.
  await timeNewTable(cluster, `new_${relations}`);
  const pagesPerSecond = await medianThroughput(bench, { script: 'page', clients: 32 });
  const times: number[] = [];
  for (let round = 0; round < rounds; round++) times.push(await timeNewTable(cluster, `new_${relations}_${round}`));
  const routerMegabytes = memoryBytes(bench.router.pids()) / 2 ** 20;
  return { relations, pagesPerSecond, newTableMs: median(times), routerMegabytes };
}

async function medianThroughput({ router, environment, rounds }: GrowthBench, load: Load): Promise<number> {
  const values: number[] = [];
  for (let round = 0; round < rounds; round++) values.push((await runLoad(load, router, environment)).tps);
  return median(values);
}

function timeNewTable(cluster: BenchCluster, table: string): Promise<number> {
  return cluster.withClient(cluster.router, async client => {
    await client.query(`CREATE TABLE ${table} (id int)`);
    const createdAtMs = performance.now();
    while (performance.now() - createdAtMs < NEW_TABLE_TIMEOUT_MS) {
      const { rows } = await client.query(`SELECT pg_is_in_recovery() AS on_replica, count(*) FROM ${table}`);
      if (rows[0].on_replica === true) return performance.now() - createdAtMs;
      await sleep(2);
    }
    throw new Error(`no replica answered a read of a new table within ${NEW_TABLE_TIMEOUT_MS} ms`);
  });
}
