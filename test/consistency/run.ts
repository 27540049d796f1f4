// Runs the consistency test: starts a cluster and the workload, applies the disturbances, and collects the report.

import pg from 'pg';
import { TestCluster, UNDERSTUDY_BIN } from '../support/cluster.ts';
import { until } from '../support/wait.ts';
import { startBalancedCluster } from './balanced-cluster.ts';
import { type Anomalies, CHECKED_LEVELS, type CheckedLevel } from './checker.ts';
import { type Disturbance, Disturber, scheduleDisturbances } from './disturb.ts';
import { Workload } from './workload.ts';

export interface ConsistencyOptions {
  readonly seed: number;
  /** No new disturbance starts after this time. */
  readonly durationMs: number;
  readonly replicas: number;
  /** If above 1, this many proxies of two workers each run behind HAProxy. */
  readonly proxies?: number;
  /** Path of the `understudy` command, if it is not the one of this checkout. */
  readonly bin?: string | undefined;
  readonly onLine?: (line: string) => void;
}

interface LevelReport extends Anomalies {
  readonly reads: number;
  /** Read counts by the member that answered. */
  readonly byMember: Readonly<Record<string, number>>;
}

interface WorkloadReport {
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

export interface ConsistencyReport extends WorkloadReport {
  readonly seed: number;
  readonly seconds: number;
  readonly disturbances: Readonly<Record<Disturbance, number>>;
  readonly clean: boolean;
}

/**
 * Runs clients of every level on a real cluster in which one replica is delayed by two seconds and the other members
 * are disturbed.
 */
export async function runConsistency({
  seed,
  durationMs,
  replicas,
  proxies = 1,
  bin = UNDERSTUDY_BIN,
  onLine = () => undefined,
}: ConsistencyOptions): Promise<ConsistencyReport> {
  const cluster = proxies > 1 ? await startBalancedCluster(replicas, proxies, bin) : await TestCluster.prepare();
  if (cluster instanceof TestCluster) cluster.bin = bin;
  const workload = new Workload('proxy', () => new pg.Client({ connectionString: cluster.url }));
  try {
    const up = cluster instanceof TestCluster ? await cluster.up('--replicas', String(replicas)) : null;
    if (up !== null && up.code !== 0) throw new Error(`up ended with ${up.code}: ${up.stderr}`);
    const disturber = new Disturber(cluster);
    await disturber.delayOneReplica(await disturber.waitUntilHealthy());
    await workload.prepare();
    await disturber.waitForTableOnReplicas(workload.table);
    const startedAtMs = performance.now();
    workload.start();
    const disturbances = await disturbAll(disturber, seed, durationMs, onLine);
    await until('stale reads, and reads of every level', async () => {
      if (hasEnoughCoverage(workload)) return true;
      // A failover ends the delay.
      await disturber.delayOneReplica(await disturber.waitUntilHealthy());
      return null;
    });
    await workload.stop();
    const seconds = Math.round((performance.now() - startedAtMs) / 1000);
    const { members } = await disturber.waitUntilHealthy();
    const nameOf = (port: number): string => members.find(member => member.port === port)?.id ?? String(port);
    const report = await buildWorkloadReport(workload, nameOf);
    const clean = workload.anomalies.hasNoViolations && report.unexpectedErrors.length + report.missing.length === 0;
    return { seed, seconds, disturbances, ...report, clean };
  } finally {
    await workload.stop();
    await cluster.destroy();
  }
}

/**
 * Returns true once stale reads have been seen where they are allowed. Without them, the absence of violations would
 * prove nothing.
 */
function hasEnoughCoverage({ anomalies, reads }: Workload): boolean {
  return anomalies.counts.eventual.stale > 0 && CHECKED_LEVELS.every(level => reads[level].size > 0);
}

async function buildWorkloadReport(workload: Workload, nameOf: (port: number) => string): Promise<WorkloadReport> {
  const levels = Object.fromEntries(
    CHECKED_LEVELS.map(level => {
      const byMember = Object.fromEntries([...workload.reads[level]].map(([port, reads]) => [nameOf(port), reads]));
      const reads = [...workload.reads[level].values()].reduce((sum, n) => sum + n, 0);
      return [level, { reads, byMember, ...workload.anomalies.counts[level] }];
    }),
  ) as Record<CheckedLevel, LevelReport>;
  const { writes, unknown, unexpectedErrors } = workload;
  return {
    writes,
    unknown,
    levels,
    broken: workload.anomalies.broken,
    missing: await workload.missing(),
    unexpectedErrors,
  };
}

async function disturbAll(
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
    const status = await disturber.waitUntilHealthy();
    const delayed = await disturber.delayOneReplica(status);
    const disturbance = step.value;
    await disturber.inject(disturbance, status);
    counts[disturbance] += 1;
    onLine(`${Math.round(elapsedMs() / 1000)} s: ${disturbance}; ${delayed} replays late, term ${status.term}`);
  }
  return counts;
}
