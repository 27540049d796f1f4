// What must hold for every event: no lost write, no stale read, no copied member, and a healthy cluster afterwards.

import assert from 'node:assert/strict';
import { applicationLogin, get, query, sh, status, untilPasses } from './kubectl.ts';
import { Workload } from './workload.ts';

/** The writes of all events so far. */
const acknowledged: string[] = [];

/** Waits until the cluster is healthy with this many members, and no pod is starting or stopping. */
export async function settle(memberCount = 3): Promise<void> {
  await untilPasses(async () => {
    const pods = await sh('kubectl get pods --no-headers -l app.kubernetes.io/instance=db');
    for (const line of pods.split('\n')) assert.match(line, /1\/1 +Running|Completed/);
    const { verdict, summary, members } = await status();
    assert.equal(verdict, 'healthy', summary);
    assert.equal(members.length, memberCount);
  });
}

/** Returns the inode of a directory in each member's data. A copy changes it, and a rewind does not. */
async function identifyData(): Promise<ReadonlyMap<string, string>> {
  const lines = await sh("stat -c '%n %i' volumes/*/data/understudy/members/*/data/base");
  return new Map(lines.split('\n').map(line => line.split(' ') as [string, string]));
}

export const listPodIds = (): Promise<string> =>
  get('pods -l "app.kubernetes.io/component in (member,proxy,etcd)"', '..containerID');

/** Runs `event` under the workload, and prints a row of the page's table. A planned event may fail no transaction. */
export async function observe(
  title: string,
  kind: 'planned' | 'unplanned',
  event: (workload: Workload) => Promise<unknown>,
  memberCount?: number,
): Promise<void> {
  const [login, dataBefore, before] = [await applicationLogin(), await identifyData(), await status()];
  const workload = new Workload(login);
  await workload.progress();
  await event(workload);
  await settle(memberCount);
  await workload.progress();
  await workload.stop();
  const { pauseMs, errors, staleReads } = workload;
  acknowledged.push(...workload.acknowledged);
  console.log(`| ${title} | ${(pauseMs / 1000).toFixed(1)} s | ${errors.length} |`);
  const ids = new Set((await query(login, 'select id from ledger')).map(({ id }) => id));
  assert.equal(acknowledged.filter(id => !ids.has(id)).length, 0, 'acknowledged writes were lost');
  assert.equal(staleReads, 0, 'reads were stale');
  for (const [path, inode] of await identifyData())
    assert.equal(dataBefore.get(path) ?? inode, inode, `${path} was copied`);
  const terms = (await status()).term - before.term;
  console.log(`  ${terms} new terms; all ${acknowledged.length} writes are present`);
  if (kind === 'unplanned') return;
  assert.deepEqual(errors, []);
  assert(terms <= 2, 'more than two switchovers');
}
