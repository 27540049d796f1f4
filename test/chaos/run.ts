// The chaos test: injects faults into a real cluster under a list-append workload and under clients that use
// locks and notifications, and then checks the history.

import pg from 'pg';
import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { isSettled } from '../support/settled.ts';
import { until } from '../support/wait.ts';
import { type Append, checkHistory, type History, isClean, longestGapMs, type Violations } from './checker.ts';
import { type CoordinationViolations, checkCoordination } from './coordination-checker.ts';
import { CoordinationWorkload } from './coordination-workload.ts';
import { canMount, mountDisks } from './disks.ts';
import { FAULTS, type Fault, injectFaults, planFaults, SIMPLE_FAULTS } from './faults.ts';
import { Workload } from './workload.ts';

const NOTICE_TIMEOUT_MS = 5000;
/** This many writes must be acknowledged between faults, however slow the machine is. */
const WRITES_BETWEEN = 100;

export interface ChaosOptions {
  readonly seed: number;
  /** No new fault starts after this time. */
  readonly durationMs: number;
  /** The maximum number of faults. */
  readonly maxFaults?: number;
  readonly replicas: number;
  /**
   * `simple` injects single faults, with all clients behind the router. `all` adds interrupted clones, pairs of faults,
   * a writer that bypasses the router and, where mounting is possible, full disks.
   */
  readonly scope: 'simple' | 'all';
  /** Restricts the run to these faults, one at a time. */
  readonly only?: readonly Fault[];
  /** Path of the `understudy` command, if it is not the one of this checkout. */
  readonly bin?: string;
  readonly onLine?: (line: string) => void;
}

export interface InjectedFault {
  /** One fault, or two joined by a plus sign. */
  readonly fault: string;
  readonly atMs: number;
  readonly healthyAtMs: number;
  /** The longest time without an acknowledged write around the fault. */
  readonly outageMs: number;
}

/** A cluster event, with its time on the run's clock. */
export interface TimelineEvent {
  readonly atMs: number;
  readonly kind: string;
  readonly text: string;
}

export interface ChaosReport {
  readonly seed: number;
  readonly faults: readonly InjectedFault[];
  readonly acknowledged: number;
  readonly unknown: number;
  readonly rolledBack: number;
  readonly reads: number;
  /** The size of the history of locks and notifications. Absent if the run has no such clients. */
  readonly coordination?: { readonly holds: number; readonly ids: number; readonly notifications: number };
  readonly verdict: Violations & Partial<CoordinationViolations>;
  readonly unexpectedErrors: readonly string[];
  readonly clean: boolean;
  readonly marks: readonly TimelineEvent[];
  readonly appends: readonly Append[];
}

/**
 * Injects one fault after another while writers and readers run, and then compares what they observed with the final
 * state.
 */
export async function runChaos(options: ChaosOptions): Promise<ChaosReport> {
  const cluster = await TestCluster.prepare();
  cluster.bin = options.bin ?? cluster.bin;
  let unmount: (() => void) | null = null;
  try {
    const { code, stderr } = await cluster.up('--replicas', String(options.replicas));
    if (code !== 0) throw new Error(`up ended with ${code}: ${stderr}`);
    if (options.scope === 'all' && canMount(cluster.parent)) {
      await cluster.command('down');
      unmount = mountDisks(cluster);
      await cluster.up();
    }
    return await runOnCluster(cluster, options, unmount !== null);
  } finally {
    if (unmount === null) await cluster.destroy();
    else {
      await cluster.command('down');
      unmount();
      await cluster.destroy();
    }
  }
}

async function runOnCluster(cluster: TestCluster, options: ChaosOptions, canFillDisks: boolean): Promise<ChaosReport> {
  const { seed, scope } = options;
  const workload = new Workload(cluster.url, () => directUrl(cluster));
  const coordination = new CoordinationWorkload(cluster.url);
  await workload.prepare();
  await coordination.prepare();
  workload.start({ writers: 4, readers: 3, direct: scope === 'all' ? 1 : 0 });
  coordination.start();
  const injected = injectAll(cluster, workload, planForScope(options, canFillDisks), options);
  await injected.catch(() => undefined);
  const [, observed] = await Promise.all([workload.stop(), coordination.stop()]);
  const faults = await injected;
  const events = await fetchAllEvents(cluster);
  const history: History = {
    appends: workload.appends,
    reads: workload.reads,
    final: await readFinalLists(cluster.url),
    elections: elections(events),
  };
  const verdict = { ...checkHistory(history), ...checkCoordination(observed) };
  const unexpectedErrors = [...workload.unexpectedErrors, ...coordination.unexpectedErrors];
  const count = (outcome: Append['outcome']): number => workload.appends.filter(a => a.outcome === outcome).length;
  return {
    seed,
    faults: faults.map(f => ({ ...f, outageMs: Math.round(longestGapMs(workload.appends, f.atMs, f.healthyAtMs)) })),
    acknowledged: count('acknowledged'),
    unknown: count('unknown'),
    rolledBack: count('rolled-back'),
    reads: workload.reads.length,
    coordination: {
      holds: observed.holds.length,
      ids: observed.ids.length,
      notifications: observed.notifications.length,
    },
    verdict,
    unexpectedErrors,
    clean: isClean(verdict) && unexpectedErrors.length === 0,
    marks: events.map(({ atMs, kind, message }) => ({ atMs: atMs - performance.timeOrigin, kind, text: message })),
    appends: workload.appends,
  };
}

function planForScope({ scope, seed, only }: ChaosOptions, canFillDisks: boolean): ReturnType<typeof planFaults> {
  if (only !== undefined) return planFaults(seed, only, 0);
  if (scope === 'simple') return planFaults(seed, SIMPLE_FAULTS, 0);
  return planFaults(
    seed,
    FAULTS.filter(fault => canFillDisks || fault !== 'fill-disk'),
    3,
  );
}

async function directUrl(cluster: TestCluster): Promise<string> {
  const url = new URL(cluster.url);
  url.port = String(primaryOf(await cluster.status()).port);
  return url.href;
}

async function injectAll(
  cluster: TestCluster,
  workload: Workload,
  steps: ReturnType<typeof planFaults>,
  { durationMs, maxFaults, onLine = () => undefined }: ChaosOptions,
): Promise<Omit<InjectedFault, 'outageMs'>[]> {
  const faults: Omit<InjectedFault, 'outageMs'>[] = [];
  const end = performance.now() + durationMs;
  for (const step of steps) {
    const fault = step.join(' + ');
    await waitForWrites(workload);
    const status = await cluster.waitForStatus('a settled cluster', isSettled);
    if (performance.now() > end || faults.length === maxFaults) return faults;
    const atMs = performance.now();
    await injectFaults(step, cluster, status);
    const noticeMs = atMs + NOTICE_TIMEOUT_MS - performance.now();
    await cluster
      .waitForStatus('a sign of the fault', s => statusFingerprint(s) !== statusFingerprint(status), noticeMs)
      .catch(() => undefined);
    await cluster.waitUntilHealthy(120_000);
    faults.push({ fault, atMs, healthyAtMs: performance.now() });
    onLine(
      `${fault}: healthy again after ${Math.round(performance.now() - atMs)} ms, term ${(await cluster.status()).term}`,
    );
  }
  return faults;
}

export async function waitForWrites({ appends }: Workload): Promise<void> {
  const seen = appends.length;
  const acknowledged = (): number => appends.slice(seen).filter(({ outcome }) => outcome === 'acknowledged').length;
  await until(`${WRITES_BETWEEN} more writes`, () => (acknowledged() >= WRITES_BETWEEN ? true : null));
}

/** Summarizes the parts of the status that a fault changes. A stopped agent may change none of them. */
function statusFingerprint({ verdict, term, members }: StatusDocument): string {
  return JSON.stringify([verdict, term, members.map(m => [m.state, m.postmasterPid, m.agentPid])]);
}

export async function readFinalLists(connectionString: string): Promise<ReadonlyMap<number, readonly string[]>> {
  const client = new pg.Client({ connectionString });
  await client.connect();
  const { rows } = await client.query<{ key: number; items: string[] }>(
    '/* understudy:primary */ select key, items from lists',
  );
  await client.end();
  return new Map(rows.map(row => [row.key, row.items]));
}

export async function fetchAllEvents(cluster: TestCluster): Promise<readonly ClusterEvent[]> {
  const response = await fetch(`http://127.0.0.1:${cluster.httpPort}/events?limit=2000`);
  return ((await response.json()) as { events: ClusterEvent[] }).events;
}

export function elections(events: readonly ClusterEvent[]): History['elections'] {
  return events
    .filter(e => e.kind === 'primary-elected')
    .map(e => ({ term: e.term!, primary: String(e.inputs['primary']) }));
}
