// Takes one stack through the suite's phases, on a cluster of its own with default routing settings.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { injectFaults } from '../chaos/faults.ts';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { CREDENTIALS, createSandbox, startPrimary } from '../support/postgres-fixture.ts';
import { isSettled } from '../support/settled.ts';
import { until } from '../support/wait.ts';
import { type LoadedServer, measureCpuPerRequest } from './cpu.ts';
import { HttpClient } from './http-client.ts';
import { Recorder } from './recorder.ts';
import { LOG_LINE_PREFIX, type LoggedStatements, readServerLog } from './server-log.ts';
import { createSite, type SiteOptions, withServer } from './site.ts';
import { condaBin } from './software.ts';
import type { Stack } from './stack.ts';
import { type Tallies, Workload } from './workload.ts';

/** The name and password of the application's role, and the name of its database. */
const APP = 'app';
/** More rounds could make a log reach the size at which it is rotated. */
const MAX_COUNTED_ROUNDS = 5;

export interface MeasureOptions {
  /** The number of kills of the primary, and also of switchovers. */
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
  /** The CPU time for a request: of a server without Understudy, and of the cluster's primary. */
  readonly cpuMicroseconds: { readonly plain: number; readonly routed: number };
  readonly kills: Tallies;
  readonly switchovers: Tallies;
}

/** Rejects if a migration fails, or if a request fails while the primary is not being replaced. */
export async function measure(stack: Stack, options: MeasureOptions): Promise<Measurement> {
  const cluster = await TestCluster.start({ binDir: condaBin('postgresql') });
  const recorder = await Recorder.start(cluster.port);
  try {
    const { port: primaryPort, postmasterPid } = primaryOf(await cluster.waitUntilHealthy());
    // Through the router, the setup would make it watch the catalog of a database that the stack does not use.
    await createRoleAndDatabase(withAddress(cluster.url, { port: String(primaryPort) }));
    const site = await install(stack, cluster.url, cluster.parent, join(options.reportDirectory, `${stack.name}.log`));

    const { workload, cpuMicroseconds } = await withWorkload(stack, site, async workload => {
      const routed = { postmasterPid: postmasterPid!, workload };
      return { workload, cpuMicroseconds: await compareWithPlainServer(stack, routed, options) };
    });
    // The recorder would slow down only one side of that comparison, so it joins afterwards.
    const database = new URL(withAddress(site.database.href, { port: String(recorder.port) }));
    return await withServer({ ...site, database }, async () => {
      const runRounds = (): Promise<void> => workload.runRounds(options.durationMs / 2, MAX_COUNTED_ROUNDS);
      await runRounds();
      return {
        cpuMicroseconds,
        ...(await countReads(cluster, recorder, runRounds)),
        kills: await replacePrimaries('kill-postmaster', cluster, workload, options.kills),
        switchovers: await replacePrimaries('switchover', cluster, workload, options.kills),
      };
    });
  } finally {
    writeFileSync(join(options.reportDirectory, `${stack.name}.messages.txt`), recorder.transcript());
    recorder.close();
    await cluster.destroy();
  }
}

/** Installs the stack a second time, on a single server without agent, replicas or router, and measures both. */
async function compareWithPlainServer(
  stack: Stack,
  routed: LoadedServer,
  { durationMs, reportDirectory }: MeasureOptions,
): Promise<Measurement['cpuMicroseconds']> {
  const sandbox = await createSandbox('system', condaBin('postgresql'));
  try {
    // These are PostgreSQL's defaults, in place of the sandbox's small values.
    const member = await sandbox.member('plain', 100, { operatorSettings: { shared_buffers: '128MB' } });
    await startPrimary(member);
    const password = encodeURIComponent(CREDENTIALS.superuser);
    const url = `postgres://postgres:${password}@127.0.0.1:${member.spec.settings.port}/postgres`;
    await createRoleAndDatabase(url);
    const site = await install(stack, url, sandbox.directory, join(reportDirectory, `${stack.name}.plain.log`));
    const [plainTime, routedTime] = await withWorkload(stack, site, workload =>
      measureCpuPerRequest([{ postmasterPid: member.server.pid!, workload }, routed], durationMs),
    );
    return { plain: plainTime!, routed: routedTime! };
  } finally {
    await sandbox.close();
  }
}

export async function createRoleAndDatabase(superuserUrl: string): Promise<void> {
  await query(superuserUrl, `CREATE ROLE ${APP} LOGIN PASSWORD '${APP}'`, `CREATE DATABASE ${APP} OWNER ${APP}`);
  // Autovacuum processes template1 once after initdb. That would count for whichever server is being measured then.
  await query(withAddress(superuserUrl, { pathname: 'template1' }), 'VACUUM ANALYZE');
}

/** Creates the application's directory in `parent`, and runs its migrations at the address of `superuserUrl`. */
async function install(stack: Stack, superuserUrl: string, parent: string, logFile: string): Promise<SiteOptions> {
  const directory = join(parent, 'site');
  mkdirSync(directory);
  writeFileSync(logFile, '');
  const site: SiteOptions = {
    stack,
    directory,
    logFile,
    httpPort: await freePort(),
    database: new URL(`postgres://${APP}:${APP}@127.0.0.1:${new URL(superuserUrl).port}/${APP}`),
    runAsSuperuser: async sql => void (await query(withAddress(superuserUrl, { pathname: APP }), sql)),
  };
  await stack.migrate(createSite(site));
  return site;
}

/** Starts the application, creates the workload's articles, and runs `work`. */
function withWorkload<T>(stack: Stack, site: SiteOptions, work: (workload: Workload) => Promise<T>): Promise<T> {
  return withServer(site, async () => {
    const workload = await Workload.create(await stack.open(new HttpClient(site.httpPort)));
    // Otherwise autovacuum would do this during the measurement.
    await site.runAsSuperuser('VACUUM ANALYZE');
    return await work(workload);
  });
}

/** Logs all statements during `work`. Logging costs CPU time, so it is off in the other phases. */
async function countReads(
  cluster: TestCluster,
  recorder: Recorder,
  work: () => Promise<void>,
): Promise<Pick<Measurement, 'primary' | 'replicas' | 'reasons'>> {
  const { members, term } = await cluster.waitUntilHealthy();
  const configure = async (name: string, value: string): Promise<void> => {
    await query(cluster.url, `ALTER SYSTEM SET ${name} = '${value}'`);
    for (const { port } of members) {
      const server = withAddress(cluster.url, { port: String(port) });
      await until(`the reload of ${name}`, async () => {
        const [row] = await query(server, `SHOW ${name}`);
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
    new Map((await query(cluster.url, `SHOW understudy.${table}`)).map(row => [String(row[key]), Number(row[column])]));
  const before = await read();
  return async () => new Map([...(await read())].map(([name, count]) => [name, count - (before.get(name) ?? 0)]));
}

/** Replaces the primary `count` times while the users read and write, each time after the cluster has recovered. */
async function replacePrimaries(
  fault: 'kill-postmaster' | 'switchover',
  cluster: TestCluster,
  workload: Workload,
  count: number,
): Promise<Tallies> {
  const stop = new AbortController();
  const running = workload.runUntil(stop.signal);
  try {
    let status = await cluster.waitForStatus('a settled cluster', isSettled);
    for (let i = 0; i < count; i++) {
      const { term } = status;
      await injectFaults([fault], cluster, status);
      status = await cluster.waitForStatus('a settled new term', next => next.term > term && isSettled(next));
      const { answered } = workload;
      await until('an answer after the failover', () => workload.answered > answered);
    }
  } finally {
    stop.abort();
  }
  return await running;
}

export function withAddress(url: string, address: Partial<Pick<URL, 'port' | 'pathname'>>): string {
  return Object.assign(new URL(url), address).href;
}

/** Runs statements on a new connection. Returns the rows of the last one. */
export async function query(url: string, ...statements: string[]): Promise<Record<string, unknown>[]> {
  const client = new pg.Client(url);
  await client.connect();
  try {
    let rows: Record<string, unknown>[] = [];
    for (const sql of statements) ({ rows } = await client.query(sql));
    return rows;
  } finally {
    await client.end();
  }
}
