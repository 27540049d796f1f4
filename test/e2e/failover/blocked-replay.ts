// Helpers for the tests in which a reader holds back a replica's replay.

import pg from 'pg';
import { onTestFinished } from 'vitest';
import type { MemberStatus } from '../../../packages/server/src/api/types.ts';
import type { TestCluster } from '../../support/cluster.ts';
import { until } from '../../support/wait.ts';

/** Connects to a member, or without one to the router, until the end of the test. */
export async function connect(cluster: TestCluster, member?: MemberStatus): Promise<pg.Client> {
  const url = new URL(cluster.url);
  if (member) url.port = String(member.port);
  const client = new pg.Client({ connectionString: url.href, application_name: 'reports' });
  client.on('error', () => undefined);
  await client.connect();
  onTestFinished(() => client.end());
  return client;
}

/** Opens a transaction through the router that has read `table` on a replica. */
export async function beginReport(cluster: TestCluster, table: string): Promise<pg.Client> {
  const client = await connect(cluster);
  return await until('a transaction on a replica', async () => {
    await client.query('/* understudy:replica */ begin isolation level repeatable read read only');
    await client.query(`select count(*), 'secret' from ${table}`);
    const { rows } = await client.query('show understudy.last_route');
    if (!JSON.stringify(rows).includes((await cluster.status()).primary!)) return client;
    await client.query('rollback');
    return null;
  });
}

export async function waitForBlockedReplica(cluster: TestCluster): Promise<MemberStatus> {
  const { members } = await cluster.waitForStatus('blocked replay', s => s.members.some(m => m.replayBlocker));
  return members.find(m => m.replayBlocker)!;
}
