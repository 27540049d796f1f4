// What a replica says and does when it cannot read its own files.

import { chownSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import type { ClusterEvent } from '../../../packages/core/src/cluster/events.ts';
import { TestCluster } from '../../support/cluster.ts';
import { freeze, postgresPids, signalAll } from '../../support/freeze.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start({ replicas: 1 });
});
afterAll(() => cluster.destroy());

/** Kills the replica's server, and changes one of its files before the next start. Returns the file's path. */
async function changeReplicaFile(name: string, change: (path: string) => void): Promise<string> {
  const replica = (await cluster.waitUntilHealthy()).members.find(({ role }) => role === 'replica')!;
  const path = join(cluster.data, 'members', replica.id, name);
  const thaw = await freeze(cluster, replica);
  signalAll(await postgresPids(cluster, replica.id), 'SIGKILL');
  change(path);
  thaw();
  return path;
}

const waitForEvent = (text: string): Promise<string> =>
  until(`an event with ${text}`, async () => {
    const response = await cluster.get('/events?limit=1000');
    const { events } = (await response.json()) as { events: ClusterEvent[] };
    return events.find(({ message }) => message.includes(text))?.message ?? null;
  });

it.runIf(process.getuid?.() === 0).each(['data/PG_VERSION', 'data/global/pg_control', 'data/pg_wal'])(
  'names the chown if another account owns %s',
  async name => {
    const path = await changeReplicaFile(name, each => chownSync(each, 4242, 4242));
    const [, directory] = /`chown -R \w+: (\S+)`/.exec(await waitForEvent(`may not access ${path}`))!;
    const { uid, gid } = statSync(directory!);
    chownSync(path, uid, gid);
    await cluster.waitUntilHealthy();
  },
);

it('G15: a damaged history file stops the start with an event, and the replica is copied again', async () => {
  const path = await changeReplicaFile('data/pg_wal/00000009.history', each => writeFileSync(each, 'damaged\n'));
  expect(await waitForEvent(path)).toContain('Starting PostgreSQL failed');
  await waitForEvent('It cannot continue with its own data');
  await cluster.waitUntilHealthy();
});
