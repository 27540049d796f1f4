// Steps in which pods, nodes and volumes go away.

import assert from 'node:assert/strict';
import { CLUSTER_SCRIPT, followPage, get, podOf, sh, status, understudy, untilPasses } from './kubectl.ts';
import { observe, settle } from './observe.ts';
import type { Workload } from './workload.ts';

const primaryPod = async (): Promise<string> => podOf((await status()).primary!);
const nodeOf = (pod: string): Promise<string> => get(`pod/${pod}`, '.spec.nodeName');

/** Returns the node of one of the pool's connections, not always the writer's. A pod's address tells its node. */
async function findNodeOfOwnProxy(): Promise<string> {
  const connections = await sh('conntrack -L -p tcp --dport 5432 --state ESTABLISHED');
  const [port] = /(?<=:)\d+(?= +\S+:5432)/.exec(await sh('ss -Htn state established dport 5432'))!;
  return `node${new RegExp(`sport=${port} .*src=10\\.244\\.(\\d)`).exec(connections)![1]}`;
}

async function cutPower(node: string, workload: Workload): Promise<void> {
  await sh(`"${CLUSTER_SCRIPT}" internal stop_node ${node.at(-1)}`);
  await workload.progress();
  await sh(`kubectl wait node/${node} --for condition=Ready=Unknown --timeout 300s`);
  await sh(`"${CLUSTER_SCRIPT}" internal start_node ${node.at(-1)}`);
}

export const FAILURE_STEPS: Readonly<Record<string, () => Promise<void>>> = {
  'delete-primary': () =>
    observe("The primary's pod is deleted", 'planned', async () => sh(`kubectl delete pod ${await primaryPod()}`)),
  drain: () =>
    observe("The primary's node is drained", 'planned', async () =>
      followPage('kubectl drain', { NODE: await nodeOf(await primaryPod()) }),
    ),
  async 'power-cut'() {
    await observe("The primary's node loses power", 'unplanned', async workload => {
      if ((await nodeOf(await primaryPod())) === (await findNodeOfOwnProxy())) await understudy('switchover --yes');
      await settle();
      await cutPower(await nodeOf(await primaryPod()), workload);
    });
    await observe("The node of the client's proxy loses power", 'unplanned', async workload =>
      cutPower(await findNodeOfOwnProxy(), workload),
    );
  },
  'lose-volume': () =>
    observe('The primary and an etcd node lose their volumes', 'unplanned', async () => {
      for (const pod of [await primaryPod(), 'db-etcd-1']) {
        const volume = await get(`pvc/data-${pod}`, '.spec.volumeName');
        assert.match(volume, /^volume-/);
        await untilPasses(() => sh(`rm -rf volumes/${volume}/*`));
        await followPage('data-$POD', { POD: pod });
      }
    }),
  'delete-all': () => observe('All pods are deleted', 'unplanned', () => sh('kubectl delete pods --all')),
  'lose-etcd': () => observe('etcd is recovered from a member', 'unplanned', () => followPage('machine recover')),
};
