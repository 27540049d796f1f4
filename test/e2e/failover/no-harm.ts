// Helpers for the tests that count what Understudy kills and copies.

import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import type { ClusterEvent } from '../../../packages/core/src/cluster/index.ts';
import { fetchAllEvents } from '../../chaos/run.ts';
import type { TestCluster } from '../../support/cluster.ts';

export const dataOf = (cluster: TestCluster, id: string): string => join(cluster.data, 'members', id, 'data');

export async function crash(cluster: TestCluster, id: string): Promise<void> {
  await fenceServer(dataOf(cluster, id), 60_000);
}

/** Returns a function that lists the promotions, kills and copies from now on, as `kind member`. */
export async function watchInterventions(cluster: TestCluster): Promise<() => Promise<readonly string[]>> {
  const lastId = (await fetchAllEvents(cluster)).at(-1)!.id;
  const counts = ({ id, kind }: ClusterEvent): boolean =>
    id > lastId && (kind === 'primary-promoted' || kind === 'server-fenced' || kind === 'clone-started');
  return async () => (await fetchAllEvents(cluster)).filter(counts).map(({ kind, member }) => `${kind} ${member}`);
}

/** Waits for an alarm, and returns its message. */
export async function waitForAlarm(cluster: TestCluster, code: string): Promise<string> {
  const { alarms } = await cluster.waitForStatus(code, status => status.alarms.some(alarm => alarm.code === code));
  return alarms.find(alarm => alarm.code === code)!.message;
}

/** Runs the statements through the router, and returns the rows of the last. */
export async function runSql(cluster: TestCluster, ...statements: readonly string[]): Promise<readonly unknown[]> {
  const client = cluster.client();
  await client.connect();
  let rows: readonly unknown[] = [];
  for (const sql of statements) ({ rows } = await client.query(sql));
  await client.end();
  return rows;
}
