// Takes one stack through the suite's phases, on a cluster of its own with default routing settings.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { cpuMicroseconds, readProcessTable } from '../../bench/lib/process-times.ts';
import { injectFaults } from '../chaos/faults.ts';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { isSettled } from '../support/settled.ts';
import { until } from '../support/wait.ts';
import { HttpClient } from './http-client.ts';
import { Recorder } from './recorder.ts';
import { LOG_LINE_PREFIX, type LoggedStatements, readServerLog } from './server-log.ts';
import { createSite, type SiteOptions, withServer } from './site.ts';
import { condaBin } from './software.ts';
import type { Stack } from './stack.ts';
import { Workload } from './workload.ts';

/** The name and password of the application's role, and the name of its database. */
const APP = 'app';
/** More rounds could make a log reach the size at which it is rotated. */
const MAX_COUNTED_ROUNDS = 5;

export interface MeasureOptions {
  readonly kills: number;
  /** The minimum duration of each CPU measurement. */
  readonly durationMs: number;
  /** Receives the application's output and the transcript of its messages. */
  readonly reportDirectory: string;
}

interface ServerReads extends LoggedStatements {
  /** The reads by the router's counters. */
  readonly counted: number;
}

export interface Measurement {
  readonly primary: ServerReads;
  /** All replicas together. */
  readonly replicas: ServerReads;
  /** The router's reasons for its routes, from `SHOW understudy.reads`, with their numbers of reads. */
  readonly reasons: ReadonlyMap<string, number>;
  /** The primary's CPU time for a request. */
  readonly cpuMicroseconds: { readonly direct: number; readonly routed: number };
  readonly kills: { readonly count: number; readonly requests: number; readonly failures: readonly string[] };
}

/** Rejects if a migration fails, or if a request fails while the primary is not being killed. */
export async function measure(stack: Stack, options: MeasureOptions): Promise<Measurement> {
  const cluster = await TestCluster.start({ binDir: condaBin('postgresql') });
  const recorder = await Recorder.start(cluster.port);
  try {
    const siteAt = await prepareSites(stack, cluster, options);
    await stack.migrate(createSite(siteAt(cluster.port)));

    const primary = primaryOf(await cluster.waitUntilHealthy());
    const measureCpu = async (workload: Workload): Promise<number> => {
      const used = (): number => cpuMicroseconds(readProcessTable(), [primary.postmasterPid!]);
      // Pools go on growing for a few rounds, and one new backend costs as much as dozens of requests.
      await runRounds(workload, options.durationMs / 2);
      const [usedBefore, answeredBefore] = [used(), workload.answered];
      await runRounds(workload, options.durationMs);
      return (used() - usedBefore) / (workload.answered - answeredBefore);
    };

    const site = siteAt(primary.port);
    const { workload, direct } = await withServer(site, async () => {
      const workload = await Workload.create(await stack.open(new HttpClient(site.httpPort)));
      // Otherwise autovacuum would do this during one of the measurements.
      await site.runAsSuperuser('VACUUM ANALYZE');
      return { workload, direct: await measureCpu(workload) };
    });
    // The recorder would slow down only this side of the comparison, so it joins afterwards.
    const routed = await withServer(siteAt(cluster.port), () => measureCpu(workload));
    return await withServer(siteAt(recorder.port), async () => {
      await runRounds(workload, options.durationMs / 2, MAX_COUNTED_ROUNDS);
      return {
        cpuMicroseconds: { direct, routed },
        ...(await countReads(cluster, recorder, () => runRounds(workload, options.durationMs / 2, MAX_COUNTED_ROUNDS))),
        kills: await killPrimaries(cluster, workload, options.kills),
      };
    });
  } finally {
    writeFileSync(join(options.reportDirectory, `${stack.name}.messages.txt`), recorder.transcript());
    recorder.close();
    await cluster.destroy();
  }
}

/** Creates the application's role, database and directory. Returns the site's options for a database port. */
async function prepareSites(
  stack: Stack,
  cluster: TestCluster,
  { reportDirectory }: MeasureOptions,
): Promise<(port: number) => SiteOptions> {
  // Through the router, these statements would make it watch the catalog of a database that the stack does not use.
  const primary = { port: String(primaryOf(await cluster.waitUntilHealthy()).port) };
  await query(cluster, primary, `CREATE ROLE ${APP} LOGIN PASSWORD '${APP}'`, `CREATE DATABASE ${APP} OWNER ${APP}`);
  const directory = join(cluster.parent, 'site');
  mkdirSync(directory);
  const logFile = join(reportDirectory, `${stack.name}.log`);
  writeFileSync(logFile, '');
  const httpPort = await freePort();
  return port => ({
    stack,
    directory,
    logFile,
    httpPort,
    database: new URL(`postgres://${APP}:${APP}@127.0.0.1:${port}/${APP}`),
    runAsSuperuser: async sql => void (await query(cluster, { pathname: APP }, sql)),
  });
}

/** Runs whole rounds, so that every measurement has the same mix of requests. */
async function runRounds(workload: Workload, durationMs: number, maxRounds = Number.POSITIVE_INFINITY): Promise<void> {
  const endAtMs = performance.now() + durationMs;
  for (let round = 0; round < maxRounds && performance.now() < endAtMs; round++) await workload.runRound();
}

/** Logs all statements during `work`. Logging costs CPU time, so it is off in the other phases. */
async function countReads(
  cluster: TestCluster,
  recorder: Recorder,
  work: () => Promise<void>,
): Promise<Pick<Measurement, 'primary' | 'replicas' | 'reasons'>> {
  const { members, term } = await cluster.waitUntilHealthy();
  const configure = async (name: string, value: string): Promise<void> => {
    await query(cluster, {}, `ALTER SYSTEM SET ${name} = '${value}'`);
    for (const { port } of members) {
      const server = { port: String(port) };
      await until(`the reload of ${name}`, async () => {
        const [row] = await query(cluster, server, `SHOW ${name}`);
        return row?.[name] === value || null;
      });
    }
  };

  await configure('log_line_prefix', LOG_LINE_PREFIX);
  await configure('log_statement', 'all');
  const readsByMember = await watchCounters(cluster, 'servers', 'member', 'reads');
  const readsByReason = await watchCounters(cluster, 'reads', 'reason', 'total');
  await work();
  const [counted, reasons] = [await readsByMember(), await readsByReason()];
  await configure('log_statement', 'none');
  if ((await cluster.status()).term !== term) throw new Error('the primary changed while reads were counted');

  const readsOf = (role: string): ServerReads => {
    const ids = members.filter(member => member.role === role).map(({ id }) => id);
    const logs = ids.map(id => join(cluster.data, 'members', id, 'postgres.log'));
    if (logs.some(log => existsSync(`${log}.1`))) throw new Error('a log was rotated while reads were counted');
    return {
      ...readServerLog(logs.map(log => readFileSync(log, 'utf8')).join(''), APP, recorder.statements),
      counted: ids.reduce((sum, id) => sum + counted.get(id)!, 0),
    };
  };
  return { primary: readsOf('primary'), replicas: readsOf('replica'), reasons };
}

/** Returns a function that gives the growth of a column of `SHOW understudy.<table>` since this call, by `key`. */
async function watchCounters(cluster: TestCluster, table: string, key: string, column: string) {
  const read = async (): Promise<Map<string, number>> =>
    new Map((await query(cluster, {}, `SHOW understudy.${table}`)).map(row => [String(row[key]), Number(row[column])]));
  const before = await read();
  return async () => new Map([...(await read())].map(([name, count]) => [name, count - (before.get(name) ?? 0)]));
}

/** Kills the primary's postmaster `count` times while the users read, each time after the cluster has recovered. */
async function killPrimaries(cluster: TestCluster, workload: Workload, count: number): Promise<Measurement['kills']> {
  const answeredBefore = workload.answered;
  const stop = new AbortController();
  const reading = workload.readUntil(stop.signal);
  try {
    let status = await cluster.waitForStatus('a settled cluster', isSettled);
    for (let kill = 0; kill < count; kill++) {
      const { term } = status;
      await injectFaults(['kill-postmaster'], cluster, status);
      status = await cluster.waitForStatus('a settled new term', next => next.term > term && isSettled(next));
      const { answered } = workload;
      await until('an answer after the failover', () => workload.answered > answered || null);
    }
  } finally {
    stop.abort();
  }
  const failures = await reading;
  return { count, requests: workload.answered - answeredBefore + failures.length, failures };
}

/** Runs statements as superuser, by default through the router. Returns the rows of the last one. */
async function query(
  cluster: TestCluster,
  address: Partial<Pick<URL, 'port' | 'pathname'>>,
  ...statements: string[]
): Promise<Record<string, unknown>[]> {
  const client = new pg.Client(Object.assign(new URL(cluster.url), address).href);
  await client.connect();
  try {
    let rows: Record<string, unknown>[] = [];
    for (const sql of statements) ({ rows } = await client.query(sql));
    return rows;
  } finally {
    await client.end();
  }
}
