// Times the operations of test suites and migrations beside PgBouncer, and counts where another client reads meanwhile.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import { buildSchemaWorkloadSetup, SCHEMA_WORKLOADS } from '../../test/support/schema-workloads.ts';
import type { BenchCluster } from '../lib/cluster.ts';
import { median, ratioOfRounds } from '../lib/stats.ts';
import { startPgbouncer } from '../peers/pgbouncer.ts';

const OPERATIONS_PER_ROUND = 40;
/** This pause ends a burst of changes, and lets the router finish its work. */
const PAUSE_MS = 200;

type Workload = (n: number) => readonly string[];

export interface ChangingSchemaOptions {
  /** Two empty databases. The router does not watch that of PgBouncer. */
  readonly databases: readonly [router: string, pgbouncer: string];
  readonly tables: number;
  readonly rounds: number;
  /** The number of operations before each workload's first round. */
  readonly warmUp: number;
  /** A part of the names of the workloads to run. */
  readonly name: string;
}

let operationCount = 0;

/** Returns the mean milliseconds of an operation. */
async function time(client: pg.Client, workload: Workload, count: number): Promise<number> {
  await sleep(PAUSE_MS);
  const beganAtMs = performance.now();
  for (let i = 0; i < count; i++) for (const sql of workload(++operationCount)) await client.query(sql);
  return (performance.now() - beganAtMs) / count;
}

/** Returns the share of the reader's statements that replicas answer until `work` ends. */
async function measureReplicaShare(reader: pg.Client, work: () => Promise<void>): Promise<number> {
  const progress = { isDone: false };
  const working = work().finally(() => (progress.isDone = true));
  let [reads, onReplicas] = [0, 0];
  for (; !progress.isDone; await sleep(5)) {
    const { rows } = await reader.query('SELECT pg_is_in_recovery(), count(*) FROM t0 WHERE id = $1', [reads++]);
    if (rows[0].pg_is_in_recovery) onReplicas++;
  }
  await working;
  return onReplicas / reads;
}

/** Prints one table. Throws if PgBouncer is not installed. */
export async function compareChangingSchema(cluster: BenchCluster, options: ChangingSchemaOptions): Promise<void> {
  const { directory, replicas, routerPid } = cluster;
  const router = { ...cluster.router, database: options.databases[0] };
  const primary = { ...cluster.primary, database: options.databases[1] };
  const peer = await startPgbouncer({ directory, primary, replicas, router, routerPid, other: null, maxClients: 1 });
  if ('missing' in peer) throw new Error(`PgBouncer is missing: ${peer.missing}`);
  try {
    const pooler = peer.endpoint('mixed', 'simple');
    if ('cannot' in pooler) throw new Error(pooler.cannot);
    await cluster.withClient(router, routed =>
      cluster.withClient(router, reader =>
        cluster.withClient(pooler, pooled => printRows({ routed, reader, pooled }, options)),
      ),
    );
  } finally {
    await peer.stop();
  }
}

async function printRows(
  { routed, reader, pooled }: Readonly<Record<'routed' | 'reader' | 'pooled', pg.Client>>,
  options: ChangingSchemaOptions,
): Promise<void> {
  for (const client of [routed, pooled])
    for (const sql of buildSchemaWorkloadSetup(options.tables)) await client.query(sql);
  await time(routed, () => ['SELECT * FROM t9', 'BEGIN', 'DELETE FROM t9', 'COMMIT'], 3_000);
  process.stdout.write('| | PgBouncer, ms | ÷ PgBouncer | Other reads on replicas |\n| --- | ---: | ---: | ---: |\n');
  for (const [name, workload] of Object.entries(SCHEMA_WORKLOADS)) {
    if (!name.includes(options.name)) continue;
    for (const client of [routed, pooled]) await time(client, workload, options.warmUp);
    const [ours, theirs]: [number[], number[]] = [[], []];
    for (let round = 0; round < options.rounds; round++) {
      ours.push(await time(routed, workload, OPERATIONS_PER_ROUND));
      theirs.push(await time(pooled, workload, OPERATIONS_PER_ROUND));
    }
    const share = await measureReplicaShare(reader, async () => {
      for (let i = 0; i < 12; i++) await time(routed, workload, 1);
    });
    const ratio = ratioOfRounds(ours, theirs)!;
    const range = `${ratio.median.toFixed(2)} (${ratio.least.toFixed(2)}–${ratio.greatest.toFixed(2)})`;
    process.stdout.write(`| ${name} | ${median(theirs).toFixed(1)} | ${range} | ${(100 * share).toFixed(0)} % |\n`);
  }
}
