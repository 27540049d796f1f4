// Helpers for scenarios whose load generator is pgbench.

import { CpuMeter } from '../lib/meter.ts';
import { runPgbench, threadsFor } from '../lib/pgbench.ts';
import type { BenchEnvironment, Measurement, Scenario } from '../lib/scenario.ts';
import type { Endpoint, Peer, QueryMode, WorkloadKind } from '../peers/peer.ts';

export interface PgbenchWorkload {
  readonly mode: QueryMode;
  readonly clients: number;
  readonly work: WorkloadKind;
  readonly args: readonly string[];
  /** Defaults to {@link threadsFor}. */
  readonly threads?: number;
  /** Result bytes per transaction, for scenarios measured in MB/s. */
  readonly resultBytes?: number;
}

/** Creates a scenario that runs pgbench with this workload. */
export function createPgbenchScenario(
  scenario: Omit<Scenario, 'measure' | 'better' | 'clients' | 'unit'> & { unit?: string },
  work: PgbenchWorkload,
): Scenario {
  return {
    unit: 'tps',
    ...scenario,
    better: 'more',
    clients: work.clients,
    measure: (peer, environment) => measurePgbench(work, peer, environment),
  };
}

/** Returns the peer's endpoint for this workload. Throws with the reason if it has none. */
export function requireEndpoint(peer: Peer, work: WorkloadKind, mode: QueryMode): Endpoint {
  const endpoint = peer.endpoint(work, mode);
  if ('cannot' in endpoint) throw new Error(endpoint.cannot);
  return endpoint;
}

/**
 * Measures throughput, latency, and each side's CPU time per transaction. CPU is measured between pgbench's first and
 * last progress report.
 */
export async function measurePgbench(
  load: PgbenchWorkload,
  peer: Peer,
  environment: BenchEnvironment,
  to?: Endpoint,
): Promise<Measurement> {
  const { mode, clients, work, args, resultBytes, threads = threadsFor(clients) } = load;
  let meter: CpuMeter | null = null;
  let from = 0;
  let done = 0;
  let at = 0;
  let used = { router: 0, servers: 0, load: 0 };
  const meters = { router: peer.pids(), servers: environment.postmasters };
  const target = to ?? requireEndpoint(peer, work, mode);
  const outcome = await runPgbench(
    { to: target, mode, clients, threads, seconds: environment.seconds, work: args },
    (progress, pid) => {
      if (meter === null) {
        meter = new CpuMeter(meters, [pid]);
        from = progress.atSeconds;
      } else {
        used = meter.used();
        done += progress.tps * (progress.atSeconds - at);
      }
      at = progress.atSeconds;
    },
  );
  // With only one report there is no interval to measure. Omit the CPU fields instead of reporting zero.
  const cpu =
    done === 0
      ? {}
      : {
          routerUs: used.router / done,
          serverUs: used.servers / done,
          loadUs: used.load / done,
          // A value near 1 means that pgbench itself is the bottleneck.
          loadBusy: used.load / ((at - from) * 1e6 * threads),
        };
  return {
    value: resultBytes === undefined ? outcome.tps : (outcome.tps * resultBytes) / 1e6,
    p50Ms: outcome.p50Ms,
    p99Ms: outcome.p99Ms,
    ...cpu,
    failed: outcome.failed,
  };
}
