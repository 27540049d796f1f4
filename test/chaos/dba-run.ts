// Runs DBA actions against a cluster under load, and checks that none of them causes a failover, a lost write or a
// false alarm.

import pg from 'pg';
import { TestCluster } from '../support/cluster.ts';
import { checkHistory, isClean, longestGapMs } from './checker.ts';
import type { DbaAction } from './dba-actions.ts';
import { mulberry32, shuffled } from './faults.ts';
import { type ChaosReport, elections, fetchAllEvents, readFinalLists } from './run.ts';
import { Workload } from './workload.ts';

/** Where a single server would have kept running, writes must resume within this time. */
const MAX_OUTAGE_MS = 10_000;

export interface DbaRunOptions {
  readonly acts: readonly DbaAction[];
  readonly seed: number;
  /** No new action starts after this time. */
  readonly durationMs: number;
  readonly replicas: number;
  readonly onLine?: (line: string) => void;
}

/**
 * Performs one action after another while writers and readers run. No action may cause a change of primary, a lost
 * write, a false alarm or more than a short wait.
 */
export async function runDbaActions({
  acts,
  seed,
  durationMs,
  replicas,
  onLine = () => undefined,
}: DbaRunOptions): Promise<ChaosReport> {
  const cluster = await TestCluster.start({ replicas });
  try {
    await prepare(cluster);
    const url = urlFor(cluster, 'worker', 'work');
    const workload = new Workload(url, () => Promise.resolve(url));
    await workload.prepare();
    workload.start({ writers: 3, readers: 2, direct: 0 });
    const problems: string[] = [];
    const faults: ChaosReport['faults'][number][] = [];
    /** An action's alarm may only be raised during a later action. */
    const expected = new Set<string>();
    const end = performance.now() + durationMs;
    const random = mulberry32(seed);
    try {
      for (const action of repeatShuffled(acts, random)) {
        if (performance.now() > end) break;
        const status = await cluster.waitUntilHealthy();
        const before = (await fetchAllEvents(cluster)).at(-1)?.id ?? 0;
        const atMs = performance.now();
        await action.perform({
          cluster,
          status,
          random,
          sql: (...texts) => sql(cluster, texts),
          query: text => query(cluster, text),
        });
        for (const code of action.alarms ?? []) expected.add(code);
        const after = await cluster.waitUntilHealthy();
        const healthyAtMs = performance.now();
        const outageMs = Math.round(longestGapMs(workload.appends, atMs, healthyAtMs));
        const newEvents = (await fetchAllEvents(cluster)).filter(({ id }) => id > before);
        const alarms = newEvents.flatMap(({ kind, inputs }) => (kind === 'alarm' ? [String(inputs['code'])] : []));
        const found = [
          ...(after.term === status.term ? [] : [`the term went from ${status.term} to ${after.term}`]),
          ...(outageMs <= MAX_OUTAGE_MS ? [] : [`no write for ${outageMs} ms`]),
          ...alarms.filter(code => !expected.has(code)).map(code => `alarm ${code}`),
        ];
        problems.push(...found.map(each => `${action.name}: ${each}`));
        faults.push({ fault: action.name, atMs, healthyAtMs, outageMs });
        onLine(
          `${action.name}: ${found.length === 0 ? 'nothing lost' : found.join(', ')}; longest wait ${outageMs} ms`,
        );
      }
    } finally {
      await workload.stop();
    }
    const events = await fetchAllEvents(cluster);
    const verdict = checkHistory({
      appends: workload.appends,
      reads: workload.reads,
      final: await readFinalLists(url),
      elections: elections(events),
    });
    const count = (outcome: string): number => workload.appends.filter(append => append.outcome === outcome).length;
    const unexpectedErrors = [...problems, ...workload.unexpectedErrors];
    return {
      seed,
      faults,
      acknowledged: count('acknowledged'),
      unknown: count('unknown'),
      rolledBack: count('rolled-back'),
      reads: workload.reads.length,
      verdict,
      unexpectedErrors,
      clean: isClean(verdict) && unexpectedErrors.length === 0,
      marks: events.map(({ atMs, kind, message }) => ({ atMs: atMs - performance.timeOrigin, kind, text: message })),
      appends: workload.appends,
    };
  } finally {
    await cluster.destroy();
  }
}

/** Yields all actions in a seeded order, repeatedly. */
function* repeatShuffled(acts: readonly DbaAction[], random: () => number): Generator<DbaAction, never> {
  for (;;) yield* shuffled(acts, random);
}

async function prepare(cluster: TestCluster): Promise<void> {
  const client = cluster.client();
  await client.connect();
  for (const statement of [
    "CREATE ROLE dba SUPERUSER LOGIN PASSWORD 'dba'",
    "CREATE ROLE worker LOGIN PASSWORD 'worker'",
    'CREATE DATABASE shop',
    'CREATE DATABASE work OWNER worker',
  ])
    await client.query(statement);
  await client.end();
}

function urlFor({ url }: TestCluster, role: string, database: string): string {
  const roleUrl = new URL(url);
  Object.assign(roleUrl, { username: role, password: role, pathname: `/${database}` });
  return roleUrl.href;
}

async function sql(cluster: TestCluster, statements: readonly string[]): Promise<void> {
  const client = new pg.Client({ connectionString: urlFor(cluster, 'dba', 'shop') });
  client.on('error', () => undefined);
  await client.connect();
  for (const statement of statements) await client.query(statement).catch(() => undefined);
  await client.end().catch(() => undefined);
}

async function query(cluster: TestCluster, statement: string): Promise<pg.QueryResult> {
  const client = new pg.Client({ connectionString: urlFor(cluster, 'dba', 'shop') });
  await client.connect();
  return await client.query(statement).finally(() => client.end());
}
