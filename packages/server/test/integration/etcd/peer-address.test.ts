import { expect, onTestFinished, test } from 'vitest';
import { EtcdCluster } from '../../../../../test/support/etcd-fixture.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { listEtcdMembers } from '../../../../store/src/etcd/nodes.ts';
import { changeEtcdPeerUrl } from '../../../src/machine/etcd-nodes.ts';

test.runIf(has('etcd'))('an etcd node keeps its ID when it gets a new peer address', async () => {
  const etcd = await EtcdCluster.start(1);
  onTestFinished(() => etcd.stop());
  const credentials = { tls: null, login: null };
  const [{ ID } = { ID: '' }] = (await listEtcdMembers(etcd.endpoints, credentials)) ?? [];
  await changeEtcdPeerUrl(etcd.endpoints, credentials, ID, 'http://127.0.0.2:2380');
  expect(await listEtcdMembers(etcd.endpoints, credentials)).toMatchObject([
    { ID, peerURLs: ['http://127.0.0.2:2380'] },
  ]);
});
