// The workloads of the performance page, each with its target.

import { setTimeout as sleep } from 'node:timers/promises';
import type { BenchCluster } from '../lib/cluster.ts';
import type { Scenario } from '../lib/scenario.ts';
import type { PeerName } from '../peers/peer.ts';
import { type Load, runLoad } from './load.ts';

/** A bound on Understudy's value divided by the peer's: a minimum for throughput, a maximum for latency. */
export interface Target {
  readonly peer: PeerName;
  readonly ratio: number;
}

export interface Workload extends Scenario {
  readonly target: Target;
}

/** The peers that a target does not name run only this many rounds, which keeps the whole run short. */
const CONTEXT_ROUNDS = 2;
/** A writer runs for this long before the readers start. */
const WRITER_LEAD_MS = 300;
const READERS: Load = { script: 'select-only', clients: 2, rate: 300 };

/** Repeats `step` until `signal` is aborted. */
async function repeat(signal: AbortSignal, step: () => Promise<unknown>): Promise<void> {
  while (!signal.aborted) await step();
}

/** Writes through the router until the signal is aborted. */
type Writer = (signal: AbortSignal) => Promise<void>;

const INSERT_COMMENT =
  "INSERT INTO comments (post_id, author_id, body) VALUES (2 + floor(random() * 19000), 1, 'Yes.')";

/** Returns the workloads in the order of the page. */
export function createWorkloads(cluster: BenchCluster): readonly Workload[] {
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

  const latency = (id: string, title: string, ratio: number, writers: readonly Writer[]): Workload => ({
    id,
    title,
    unit: 'ms',
    better: 'less',
    clients: READERS.clients,
    target: { peer: 'direct', ratio },
    maxRoundsByPeer: { pgbouncer: CONTEXT_ROUNDS, pgpool: CONTEXT_ROUNDS },
    measure: async (peer, environment) => {
      const stop = new AbortController();
      const reading = sleep(WRITER_LEAD_MS)
        .then(() => runLoad(READERS, peer, environment))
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
    throughput('page', 'Page, autocommit', 1.7, { script: 'page', clients: 32 }),
    throughput('transaction', 'Page in a transaction', 1.4, { script: 'transaction', clients: 32 }),
    throughput('read-only', 'Page in a read-only transaction', 1.4, { script: 'read-only', clients: 32 }),
    throughput('viral', 'One viral page', 5, { script: 'viral', clients: 128 }),
    throughput('points', 'Point reads', 2, { script: 'select-only', clients: 128 }),
    throughput('tpcb', 'TPC-B', 0.85, { script: 'tpcb-like', clients: 32 }),
    latency('commits', 'Read beside 200 commits a second', 1.8, [commitEvery10Ms, commitEvery10Ms]),
    latency('trickle', 'Read beside an open transaction', 2, [inOpenTransaction(INSERT_COMMENT, 10)]),
    latency('bulk', 'Read beside a large UPDATE', 2, [inOpenTransaction('UPDATE comment_history SET body = body', 0)]),
  ];
}

function throughput(id: string, title: string, ratio: number, load: Load): Workload {
  return {
    id,
    title: `${title}, ${load.clients} clients`,
    unit: 'tps',
    better: 'more',
    clients: load.clients,
    target: { peer: 'pgbouncer', ratio },
    maxRoundsByPeer: { direct: CONTEXT_ROUNDS, pgpool: CONTEXT_ROUNDS },
    measure: async (peer, environment) => {
      const { tps, p50Ms, p99Ms } = await runLoad(load, peer, environment);
      return { value: tps, p50Ms, p99Ms };
    },
  };
}
