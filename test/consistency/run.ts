// Runs the consistency test: starts a cluster and the workloads, applies the disturbances, and collects the report.

import { TestCluster } from '../support/cluster.ts';
import { until } from '../support/wait.ts';
import { startBalancedCluster } from './balanced-cluster.ts';
import { CHECKED_LEVELS, type CheckedLevel } from './checker.ts';
import { type ConsistencyCluster, type Disturbance, Disturber, scheduleDisturbances } from './disturb.ts';
import { createTraffic, type FrontendName, type LevelReport, type Traffic } from './frontends.ts';

export interface ConsistencyOptions {
  readonly seed: number;
  /** No new disturbance starts after this time. */
  readonly durationMs: number;
  readonly replicas: number;
  /** If above 1, this many proxies of two workers each run behind HAProxy. */
  readonly proxies?: number;
  readonly frontends: readonly FrontendName[];
  readonly onLine?: (line: string) => void;
}

/** The results for one frontend. */
export interface FrontendReport {
  readonly writes: number;
  readonly unknown: number;
  readonly levels: Readonly<Record<CheckedLevel, LevelReport>>;
  /** Descriptions of the consistency violations. */
  readonly broken: readonly string[];
  /** Acknowledged writes missing from the primary at the end. */
  readonly missing: readonly string[];
  /** Unexpected errors that reached a client. */
  readonly unexpectedErrors: readonly string[];
}

export interface ConsistencyReport {
  readonly seed: number;
  readonly seconds: number;
  readonly disturbances: Readonly<Record<Disturbance, number>>;
  readonly frontends: Readonly<Partial<Record<FrontendName, FrontendReport>>>;
  readonly clean: boolean;
}

/**
 * Runs clients of every level through all the given frontends at once, on a real cluster in which one replica is
 * delayed by two seconds and the other members are disturbed.
 */
export async function runConsistency({
  seed,
  durationMs,
  replicas,
  proxies = 1,
  frontends,
  onLine = () => undefined,
}: ConsistencyOptions): Promise<ConsistencyReport> {
  const cluster = proxies > 1 ? await startBalancedCluster(replicas, proxies) : await TestCluster.prepare();
  const running = new Map<FrontendName, Traffic>();
  try {
    const up = cluster instanceof TestCluster ? await cluster.up('--replicas', String(replicas)) : null;
    if (up !== null && up.code !== 0) throw new Error(`up ended with ${up.code}: ${up.stderr}`);
    const disturber = new Disturber(cluster);
    await disturber.delayOneReplica(await cluster.waitUntilHealthy(120_000));
    for (const frontend of frontends) running.set(frontend, createTraffic(frontend, cluster));
    for (const traffic of running.values()) await traffic.prepare();
    for (const { table } of running.values()) await disturber.waitForTableOnReplicas(table);
    const startedAtMs = performance.now();
    for (const traffic of running.values()) traffic.start();
    const disturbances = await disturbAll(cluster, disturber, seed, durationMs, onLine);
    await until('stale reads, and reads of every level', async () => {
      if ([...running].every(hasEnoughCoverage)) return true;
      // A failover ends the delay.
      await disturber.delayOneReplica(await cluster.waitUntilHealthy());
      return null;
    });
    await stopAll(running);
    const seconds = Math.round((performance.now() - startedAtMs) / 1000);
    const { members } = await cluster.waitUntilHealthy(120_000);
    const nameOf = (port: number): string => members.find(member => member.port === port)?.id ?? String(port);
    const reports: Partial<Record<FrontendName, FrontendReport>> = {};
    for (const [frontend, traffic] of running) reports[frontend] = await buildFrontendReport(traffic, nameOf);
    const clean = [...running].every(
      ([frontend, { anomalies, unexpectedErrors }]) =>
        anomalies.hasNoViolations && unexpectedErrors.length === 0 && reports[frontend]?.missing.length === 0,
    );
    return { seed, seconds, disturbances, frontends: reports, clean };
  } finally {
    await stopAll(running);
    await cluster.destroy();
  }
}

/**
 * Returns true once stale reads have been seen where they are allowed. Without them, the absence of violations would
 * prove nothing.
 */
function hasEnoughCoverage([frontend, { anomalies, reads }]: readonly [FrontendName, Traffic]): boolean {
  const { eventual, token } = anomalies.counts;
  return frontend === 'processes'
    ? token.stale > 0
    : eventual.stale > 0 && CHECKED_LEVELS.every(level => reads[level].size > 0);
}

async function stopAll(running: ReadonlyMap<FrontendName, Traffic>): Promise<void> {
  await Promise.all([...running.values()].map(traffic => traffic.stop()));
}

async function buildFrontendReport(traffic: Traffic, nameOf: (port: number) => string): Promise<FrontendReport> {
  const levels = Object.fromEntries(
    CHECKED_LEVELS.map(level => {
      const byMember = Object.fromEntries([...traffic.reads[level]].map(([port, reads]) => [nameOf(port), reads]));
      const reads = [...traffic.reads[level].values()].reduce((sum, n) => sum + n, 0);
      return [level, { reads, byMember, ...traffic.anomalies.counts[level] }];
    }),
  ) as Record<CheckedLevel, LevelReport>;
  const { writes, unknown, unexpectedErrors } = traffic;
  return {
    writes,
    unknown,
    levels,
    broken: traffic.anomalies.broken,
    missing: await traffic.missing(),
    unexpectedErrors,
  };
}

async function disturbAll(
  cluster: ConsistencyCluster,
  disturber: Disturber,
  seed: number,
  durationMs: number,
  onLine: (line: string) => void,
): Promise<Record<Disturbance, number>> {
  const counts: Record<Disturbance, number> = {
    'pause-replay': 0,
    'stop-replica': 0,
    conflict: 0,
    'kill-primary': 0,
    switchover: 0,
  };
  const startedAtMs = performance.now();
  const elapsedMs = (): number => performance.now() - startedAtMs;
  const steps = scheduleDisturbances(seed, durationMs);
  for (let step = steps.next(0); !step.done; step = steps.next(elapsedMs())) {
    const status = await cluster.waitUntilHealthy(120_000);
    const delayed = await disturber.delayOneReplica(status);
    const disturbance = step.value;
    await disturber.inject(disturbance, status);
    counts[disturbance] += 1;
    onLine(`${Math.round(elapsedMs() / 1000)} s: ${disturbance}; ${delayed} replays late, term ${status.term}`);
  }
  return counts;
}
