// The chaos test: injects faults into a real cluster under a list-append workload and under clients that use
// locks and notifications, and then checks the history, the status and the cluster's reactions.

import { cpSync, rmSync, statSync } from 'node:fs';
import pg from 'pg';
import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';
import { DEFAULT_FAILOVER_CONFIG } from '../../packages/core/src/cluster/failover-config.ts';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { primaryOf, TestCluster, UNDERSTUDY_BIN } from '../support/cluster.ts';
import { isSettled } from '../support/settled.ts';
import { until } from '../support/wait.ts';
import { type Append, checkHistory, type History, isClean, longestGapMs, type Violations } from './checker.ts';
import { type CoordinationViolations, checkCoordination } from './coordination-checker.ts';
import { CoordinationWorkload } from './coordination-workload.ts';
import { canMount, mountDisks } from './disks.ts';
import {
  type ChaosCluster,
  FAULTS,
  type Fault,
  type FaultStep,
  HARMLESS_FAULTS,
  injectFaults,
  MACHINE_FAULTS,
  planFaults,
  SIMPLE_FAULTS,
  targetReplica,
} from './faults.ts';
import { findNeedlessCopies, findOverreactions } from './harm-checker.ts';
import { type Api, getJson, Observer } from './observer.ts';
import { ServiceCluster } from './service-cluster.ts';
import { checkStatus, DETECTION_MS } from './status-checker.ts';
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
   * `simple` injects single faults, with all clients behind the router. `one-machine` adds interrupted clones, a
   * starved CPU, pairs of faults, a writer that bypasses the router and, where mounting is possible, full disks.
   * `machines` runs a `ServiceCluster` instead of `understudy up`, and adds `MACHINE_FAULTS`.
   */
  readonly scope: 'simple' | 'one-machine' | 'machines';
  /** For the scope `machines`; see `ServiceClusterOptions`. */
  readonly proxies?: number;
  /** Restricts the run to these faults, one at a time. */
  readonly only?: readonly Fault[];
  /** Path of the `understudy` command, if it is not the one of this checkout. */
  readonly bin?: string;
  /** This directory is replaced by a copy of the cluster's logs. */
  readonly logDirectory?: string;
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
  readonly verdict: Violations & Partial<CoordinationViolations & Record<'wrongStatus' | 'harm', readonly string[]>>;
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
  if (options.scope === 'machines') {
    const services = await ServiceCluster.start(options.replicas, options.bin ?? UNDERSTUDY_BIN, {
      proxies: options.proxies,
    });
    return runOnCluster(services, options, []).finally(() => services.destroy());
  }
  const cluster = await TestCluster.prepare();
  cluster.bin = options.bin ?? cluster.bin;
  let unmount: (() => void) | null = null;
  try {
    const { code, stderr } = await cluster.up('--replicas', String(options.replicas));
    if (code !== 0) throw new Error(`up ended with ${code}: ${stderr}`);
    if (options.scope === 'one-machine' && canMount(cluster.parent)) {
      await cluster.command('down');
      unmount = mountDisks(cluster);
      await cluster.up();
    }
    return await runOnCluster(cluster, options, unmount === null ? [...MACHINE_FAULTS, 'fill-disk'] : MACHINE_FAULTS);
  } finally {
    if (unmount === null) await cluster.destroy();
    else {
      await cluster.command('down');
      unmount();
      await cluster.destroy();
    }
  }
}

async function runOnCluster(
  cluster: ChaosCluster,
  options: ChaosOptions,
  impossible: readonly Fault[],
): Promise<ChaosReport> {
  const { seed, scope } = options;
  const plan = planForScope(options, impossible);
  const { apis, etcdOutages } =
    cluster instanceof ServiceCluster
      ? cluster
      : { apis: [{ member: null, httpPort: cluster.httpPort }], etcdOutages: [] };
  const workload = new Workload(cluster.url, () => directUrl(cluster.url, apis));
  const coordination = new CoordinationWorkload(cluster.url);
  const observer = new Observer(cluster.url, apis);
  await workload.prepare();
  await coordination.prepare();
  await observer.start(await cluster.status());
  workload.start({ writers: 4, readers: 3, direct: scope === 'simple' ? 0 : 1 });
  coordination.start();
  const injected = injectAll(cluster, workload, observer, plan, options);
  await injected.catch(() => undefined);
  const [observed] = await Promise.all([coordination.stop(), workload.stop(), observer.stop()]);
  if (options.logDirectory !== undefined) copyLogs(cluster.parent, options.logDirectory);
  const { faults, harm } = await injected;
  const events = await observer.collectEvents();
  const history: History = {
    appends: workload.appends,
    reads: workload.reads,
    final: await readFinalLists(cluster.url),
    elections: elections(events),
  };
  const marks = events.map(({ atMs, kind, message }) => ({ atMs: atMs - performance.timeOrigin, kind, text: message }));
  const drains = marks
    .filter(({ kind }) => kind === 'switchover-requested')
    .map(({ atMs }) => ({ fromMs: atMs, toMs: atMs + DEFAULT_FAILOVER_CONFIG.drainTimeoutMs }));
  const wrongStatus = checkStatus({ samples: observer.samples, commits: observer.commits, etcdOutages, drains });
  const verdict = { ...checkHistory(history), ...checkCoordination(observed), wrongStatus, harm };
  const unexpectedErrors = [...workload.unexpectedErrors, ...coordination.unexpectedErrors];
  const count = (outcome: Append['outcome']): number => workload.appends.filter(a => a.outcome === outcome).length;
  return {
    seed,
    faults,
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
    marks,
    appends: workload.appends,
  };
}

function planForScope({ scope, seed, only, onLine }: ChaosOptions, impossible: readonly Fault[]): Iterable<FaultStep> {
  const wanted = only ?? (scope === 'simple' ? SIMPLE_FAULTS : FAULTS);
  const omitted = wanted.filter(fault => impossible.includes(fault));
  if (omitted.length > 0) {
    const message = `this run cannot inject ${omitted.join(', ')}`;
    if (only !== undefined) throw new Error(message);
    onLine?.(message);
  }
  const possible = wanted.filter(fault => !omitted.includes(fault));
  return planFaults(seed, possible, wanted === FAULTS ? 3 : 0);
}

/** Replaces the directory `to` by a copy of the logs below `from`. */
export function copyLogs(from: string, to: string): void {
  rmSync(to, { recursive: true, force: true });
  // The data directories are skipped, because their files come and go.
  const filter = (path: string): boolean =>
    /\.(log|jsonl)$/.test(path) ||
    (!/members\/\w+\/data/.test(path) && statSync(path, { throwIfNoEntry: false })?.isDirectory() === true);
  cpSync(from, to, { recursive: true, filter });
}

async function directUrl(routerUrl: string, apis: readonly Api[]): Promise<string> {
  const url = new URL(routerUrl);
  url.port = String(primaryOf(await Promise.any(apis.map(api => getJson<StatusDocument>(api, '/status')))).port);
  return url.href;
}

/** Returns the faults, and what the cluster did wrong after them. Rejects if the cluster does not recover. */
async function injectAll(
  cluster: ChaosCluster,
  workload: Workload,
  observer: Observer,
  steps: Iterable<FaultStep>,
  { durationMs, maxFaults, onLine = () => undefined }: ChaosOptions,
): Promise<{ faults: InjectedFault[]; harm: string[] }> {
  const faults: InjectedFault[] = [];
  const harm: string[] = [];
  const end = performance.now() + durationMs;
  await waitForWrites(workload);
  let status = await cluster.waitForStatus('a settled cluster', isSettled);
  for (const step of steps) {
    if (performance.now() > end || faults.length === maxFaults) break;
    const [fault, before, atMs, wallMs] = [step.join(' + '), status, performance.now(), Date.now()];
    const problems: string[] = [];
    await injectFaults(step, cluster, before).catch((error: Error) => problems.push(error.message));
    const noticeMs = atMs + NOTICE_TIMEOUT_MS - performance.now();
    await cluster
      .waitForStatus('a sign of the fault', s => statusFingerprint(s) !== statusFingerprint(before), noticeMs)
      .catch(() => undefined);
    await cluster.waitForStatus(`the recovery from ${fault}`, s => s.verdict === 'healthy');
    const healthyAtMs = performance.now();
    await waitForWrites(workload);
    status = await cluster.waitForStatus('a settled cluster', isSettled);
    const outageMs = Math.round(longestGapMs(workload.appends, atMs, performance.now()));
    const events = (await observer.collectEvents()).filter(event => event.atMs >= wallMs);
    problems.push(...findNeedlessCopies(events, step.includes('kill-clone') ? targetReplica(before).id : null));
    if (HARMLESS_FAULTS.includes(step[0])) {
      problems.push(...findOverreactions(events, null));
      if (outageMs > DETECTION_MS) problems.push(`no write for ${outageMs} ms`);
    }
    const name = `fault ${faults.push({ fault, atMs, healthyAtMs, outageMs })}, ${fault}`;
    harm.push(...problems.map(problem => `${name}: ${problem}`));
    onLine(
      [`${name}: healthy again after ${Math.round(healthyAtMs - atMs)} ms, term ${status.term}`, ...problems].join(
        '\n  ',
      ),
    );
  }
  return { faults, harm };
}

export async function waitForWrites({ appends }: Workload): Promise<void> {
  const seen = appends.length;
  const acknowledged = (): number => appends.slice(seen).filter(({ outcome }) => outcome === 'acknowledged').length;
  await until(`${WRITES_BETWEEN} more writes`, () => acknowledged() >= WRITES_BETWEEN);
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
  const response = await cluster.get('/events?limit=2000');
  return ((await response.json()) as { events: ClusterEvent[] }).events;
}

export function elections(events: readonly ClusterEvent[]): History['elections'] {
  return events
    .filter(e => e.kind === 'primary-elected')
    .map(e => ({ term: e.term!, primary: String(e.inputs['primary']) }));
}
