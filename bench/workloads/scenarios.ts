// The workloads of the performance page.

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BenchCluster } from '../lib/cluster.ts';
import { runPgbench } from '../lib/pgbench.ts';
import type { Scenario } from '../lib/scenario.ts';
import type { QueryMode } from '../peers/peer.ts';
import { POOL_SIZE } from '../peers/pgbouncer.ts';
import { measurePgbench, requireEndpoint } from '../scenarios/pgbench-scenario.ts';
import { countStatements, type Mix, writeScripts } from './blog.ts';

const MIXED: Mix = { page: 9, edit: 1 };
/** A writer runs for this long before the readers start. */
const WRITER_LEAD_MS = 300;
const READERS = { mode: 'extended', clients: 2, threads: 1, work: ['-S', '-R', '300'], latencySampleRate: 1 } as const;

/** Repeats `step` until `signal` is aborted. */
async function repeat(signal: AbortSignal, step: () => Promise<unknown>): Promise<void> {
  while (!signal.aborted) await step();
}

/** Writes through the router until the signal is aborted. */
type Writer = (signal: AbortSignal) => Promise<void>;

const INSERT_COMMENT =
  "INSERT INTO comments (post_id, author_id, body) VALUES (2 + floor(random() * 19000), 1, 'Yes.')";

/** Returns the workloads in the order of the page. */
export function createWorkloads(cluster: BenchCluster): readonly Scenario[] {
  const commitEvery10Ms: Writer = signal =>
    cluster.withClient(cluster.router, async client => {
      let dueAtMs = performance.now();
      await repeat(signal, async () => {
        await client.query(INSERT_COMMENT);
        await sleep(Math.max(0, (dueAtMs += 10) - performance.now()));
      });
    });
  const inOpenTransaction =
    (sql: string, pauseMs: number): Writer =>
    signal =>
      cluster.withClient(cluster.router, async client => {
        await client.query('BEGIN');
        await repeat(signal, () => client.query(sql).then(() => sleep(pauseMs)));
        await client.query('ROLLBACK');
        await client.query('VACUUM comment_history');
      });

  // Replay waits for a reader whose table the primary has locked.
  const blockReplay =
    (replica: number): Writer =>
    signal =>
      cluster.withClient(cluster.replicas[replica]!, async client => {
        await client.query('BEGIN; LOCK comment_history IN ACCESS SHARE MODE');
        await sleep(WRITER_LEAD_MS / 2);
        await cluster.query(cluster.primary, 'BEGIN; LOCK comment_history; COMMIT');
        if (!signal.aborted) await once(signal, 'abort');
      });

  const latency = (id: string, title: string, writers: readonly Writer[]): Scenario => ({
    id,
    title,
    unit: 'ms',
    better: 'less',
    clients: READERS.clients,
    measure: async (peer, { seconds }) => {
      const to = requireEndpoint(peer, 'mixed', READERS.mode);
      const stop = new AbortController();
      const reading = sleep(WRITER_LEAD_MS)
        .then(() => runPgbench({ ...READERS, to, seconds }, () => undefined))
        .finally(() => stop.abort());
      const all = [reading, ...writers.map(write => write(stop.signal))];
      // The next measurement must not overlap this one, even if a part of this one fails.
      await Promise.allSettled(all);
      await Promise.all(all);
      await cluster.waitForReplicas();
      const { p50Ms, p99Ms } = await reading;
      return { value: p50Ms, p99Ms };
    },
  });

  return [
    throughput('mixed', 'Mixed', MIXED),
    throughput('simple', 'Mixed (simple)', MIXED, 32, 'simple'),
    // pgbench blocks all its clients while one prepares a statement, so none may have to wait for a pooled connection.
    throughput('prepared', `Mixed (prepared, ${POOL_SIZE} clients)`, MIXED, POOL_SIZE, 'prepared'),
    throughput('page', 'Page', { page: 1 }),
    throughput('viral', 'Viral page', { viral: 1 }, 128),
    throughput('points', 'Point reads', { 'select-only': 1 }, 128),
    throughput('tenant', 'Tenant', { tenant: 1 }),
    throughput('edit', 'Edit', { edit: 1 }),
    throughput('insert', 'INSERT', { comment: 1 }),
    throughput('tpcb', 'TPC-B', { 'tpcb-like': 1 }),
    latency('commits', 'Beside commits', [commitEvery10Ms, commitEvery10Ms]),
    latency('behind', 'One replica behind', [commitEvery10Ms, blockReplay(0)]),
    latency('late', 'Both replicas behind', [commitEvery10Ms, blockReplay(0), blockReplay(1)]),
    latency('trickle', 'Beside uncommitted INSERTs', [inOpenTransaction(INSERT_COMMENT, 10)]),
    latency('bulk', 'Beside bulk UPDATEs', [inOpenTransaction('UPDATE comment_history SET body = body', 0)]),
  ];
}

/** Adds the detail `statementUs`, the router's CPU time for each statement, to runs of at least two seconds. */
function throughput(id: string, title: string, mix: Mix, clients = 32, mode: QueryMode = 'extended'): Scenario {
  return {
    id,
    title,
    unit: 'tps',
    better: 'more',
    clients,
    measure: async (peer, environment) => {
      const args = writeScripts(mix, environment.setting.directory);
      const load = { mode, clients, threads: 1, work: 'mixed', args } as const;
      const { value, routerUs, failed } = await measurePgbench(load, peer, environment);
      if (failed !== 0) throw new Error(`${failed} transactions failed`);
      return routerUs === undefined ? { value } : { value, statementUs: routerUs / countStatements(mix) };
    },
  };
}
