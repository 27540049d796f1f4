import { expect, onTestFinished, test } from 'vitest';
import { EtcdCluster } from '../../../../test/support/etcd-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import { EtcdStore } from '../../../store/src/etcd/store.ts';
import { threeMembers } from '../../../store/test/fixture.ts';
import { PartsMonitor } from '../../src/supervisor/parts-monitor.ts';
import { HEARTBEATS_TOPIC, ROUTERS_TOPIC, RouterRegistry } from '../../src/supervisor/router-registry.ts';

const status = { clients: 0, reads: {}, writes: 0, held: 0 };

test.runIf(has('etcd')).each([
  ['replaces a dead one whose report has not expired yet', false, []],
  ['does not hide the later loss of one that ran beside it', true, ['p1']],
])('G14: a new proxy %s', async (_, isFirstAlive, missing) => {
  const etcd = await EtcdCluster.start(1);
  onTestFinished(() => etcd.stop());
  const options = { endpoints: etcd.endpoints, prefix: '/c/', tls: null, login: null, attemptTimeoutMs: 5000 };
  const open = async (): Promise<EtcdStore> => {
    const store = await EtcdStore.open(options, threeMembers);
    onTestFinished(() => store.close());
    return store;
  };
  const [first, second] = [await open(), await open()];
  const report = async (store: EtcdStore, name: string): Promise<void> => {
    await store.publishTopicMessage(ROUTERS_TOPIC, name, { host: name, port: 1, status });
    await store.publishTopicMessage(HEARTBEATS_TOPIC, name, status);
  };
  await first.compareAndSwap(first.current.revision, { ...first.current.state, proxies: ['p1'] });
  await report(first, 'p1');
  await report(second, 'p2');

  const [member, routers, ended] = [await open(), new RouterRegistry(), new AbortController()];
  onTestFinished(() => ended.abort());
  member.watchTopicMessages(each =>
    each.topic === ROUTERS_TOPIC ? routers.onTopicMessage(each) : routers.onHeartbeat(each),
  );
  const monitor = new PartsMonitor(member, routers, null);
  monitor.start(ended.signal, () => undefined);
  const isListed = (): boolean => member.current.state.proxies?.includes('p2') === true;
  if (isFirstAlive)
    await until('p2 is listed', () => Promise.all([report(first, 'p1'), report(second, 'p2')]).then(isListed));
  await first.close();
  await until('only p2 reports', () => report(second, 'p2').then(() => routers.running.join() === 'p2'));
  expect(monitor.parts.missingProxies).toEqual(missing);
  await until('p2 is listed', () => report(second, 'p2').then(isListed));
  expect(member.current.state.proxies).toEqual([...missing, 'p2']);
});
