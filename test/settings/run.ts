// Runs a cluster with one setting at an end of its range, beside a reader, a writer and reloads.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { withSettings } from '@understudy/core/cluster';
import pg from 'pg';
import { createLocalClient, inspectLocalCluster } from '../../packages/server/src/cli/client/target.ts';
import { TestCluster } from '../support/cluster.ts';
import { expectSuccess } from '../support/program.ts';
import type { LimitCase } from './limits.ts';

const ROUNDS = 10;
const MAX_ATTEMPTS = 100;
const TIMEOUT_MS = 30_000;
const FALSE_ALARMS = /^(failover-started|server-unresponsive|server-exited)$/;

/** `works`, `refused`, or what went wrong. */
export type Outcome = string;

const api = (cluster: TestCluster) => createLocalClient(inspectLocalCluster(cluster.data));
const change = (cluster: TestCluster, key: string, text: string | null) =>
  api(cluster).performOperation('POST', '/settings', { changes: { [key]: text } }, TIMEOUT_MS);

async function query(url: string, text: string): Promise<Record<string, string>[]> {
  const client = new pg.Client({
    connectionString: url,
    connectionTimeoutMillis: TIMEOUT_MS,
    query_timeout: TIMEOUT_MS,
  });
  client.on('error', () => undefined);
  try {
    await client.connect();
    return (await client.query(text)).rows;
  } finally {
    void client.end();
  }
}

/** A timeout may end work that has taken that long, and a limit of one client may refuse the second. */
function isJustified({ key, value }: LimitCase, error: pg.DatabaseError, elapsedMs: number): boolean {
  if (key === 'proxy.maxClients') return value === 1 && error.code === '53300';
  return /^proxy\..*TimeoutMs$/.test(key) && value > 0 && elapsedMs >= value;
}

let roleCount = 0;

/** Rejects if a client fails, a read misses a write, or the cluster doubts a healthy server. */
async function runClients(cluster: TestCluster, limit: LimitCase): Promise<void> {
  const before = (await api(cluster).events(0, 1)).at(-1)?.id ?? 0;
  // A new role has no pooled connections.
  const role = `client${roleCount++}`;
  await query(
    await api(cluster).connectionUrl('primary'),
    `create role ${role} login password 'app'; create schema authorization ${role} create table t ()`,
  );
  const url = Object.assign(new URL(cluster.url), { username: role, password: 'app' }).href;
  let [written, isReloading] = [0, true];
  const repeat = async (work: () => Promise<void>): Promise<void> => {
    for (let [successes, failures] = [0, 0]; successes < ROUNDS || isReloading;) {
      const startMs = performance.now();
      await work().then(
        () => successes++,
        (error: pg.DatabaseError) => {
          if (!isJustified(limit, error, performance.now() - startMs)) throw error;
          if (++failures > MAX_ATTEMPTS * (successes + 1)) throw new Error(`no client gets through: ${error.message}`);
        },
      );
    }
  };
  const write = async (): Promise<void> => {
    await query(url, 'insert into t default values');
    written++;
  };
  const read = async (): Promise<void> => {
    const expected = written;
    const [row] = await query(url, 'select count(*) from t');
    if (Number(row!['count']) < expected) throw new Error('a read has missed a write');
  };
  const reload = async (): Promise<void> => {
    try {
      await change(cluster, 'work_mem', `${1000 + roleCount}kB`);
      await change(cluster, 'routing.denyFunctions', role);
    } finally {
      isReloading = false;
    }
  };
  for (const result of await Promise.allSettled([repeat(write), repeat(read), reload()]))
    if (result.status === 'rejected') throw result.reason;
  const alarm = (await api(cluster).events(before, 200)).find(({ kind }) => FALSE_ALARMS.test(kind));
  if (alarm !== undefined) throw new Error(alarm.message);
}

async function runAtOnce(cluster: TestCluster, limit: LimitCase): Promise<Outcome> {
  const error = await change(cluster, limit.key, limit.text).then(
    () => null,
    (reason: Error) => reason.message,
  );
  if (error !== null) return error.includes('was refused') ? 'refused' : error;
  try {
    await runClients(cluster, limit);
    return 'works';
  } finally {
    await change(cluster, limit.key, null);
  }
}

async function runFromStart(cluster: TestCluster, limit: LimitCase): Promise<Outcome> {
  writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify(withSettings({}, [[limit.key, limit.value]])));
  const result = await cluster.up();
  if (result.code === 2 && `${result.stdout}${result.stderr}`.includes(limit.key)) return 'refused';
  expectSuccess(result);
  await runClients(cluster, limit);
  for (const fault of [() => cluster.switchover(), () => cluster.killPrimary()]) {
    await fault();
    await cluster.waitUntilHealthy();
    await runClients(cluster, limit);
  }
  return 'works';
}

/** Yields each case with its outcome. `bin` is the command of another checkout. */
export async function* runLimitCases(cases: readonly LimitCase[], bin?: string): AsyncIterable<[LimitCase, Outcome]> {
  const prepare = async (): Promise<TestCluster> => Object.assign(await TestCluster.prepare(), bin && { bin });
  const describe = (error: Error): Outcome => error.message;
  const atOnce = cases.filter(({ needsStart }) => !needsStart);
  if (atOnce.length > 0) {
    const cluster = await prepare();
    try {
      expectSuccess(await cluster.up());
      for (const limit of atOnce) yield [limit, await runAtOnce(cluster, limit).catch(describe)];
    } finally {
      await cluster.destroy();
    }
  }
  for (const limit of cases.filter(({ needsStart }) => needsStart)) {
    const cluster = await prepare();
    yield [
      limit,
      await runFromStart(cluster, limit)
        .catch(describe)
        .finally(() => cluster.destroy()),
    ];
  }
}

export const isFailure = (outcome: Outcome): boolean => outcome !== 'works' && outcome !== 'refused';
