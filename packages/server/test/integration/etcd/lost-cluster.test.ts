import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { EtcdCluster } from '../../../../../test/support/etcd-fixture.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { threeMembers } from '../../../../store/test/fixture.ts';
import { findObstacleToEmptyCluster } from '../../../src/provision/archive-config.ts';
import { openStoreWithRetry } from '../../../src/provision/open-store.ts';

test.runIf(has('etcd'))('a member creates an empty cluster only once it has seen that no archive exists', async () => {
  const etcd = await EtcdCluster.start(1);
  onTestFinished(() => etcd.stop());
  const to = mkdtempSync(join(tmpdir(), 'understudy-archive-'));
  onTestFinished(() => rmSync(to, { recursive: true, force: true }));
  writeFileSync(join(to, 'archive.json'), '{');
  const options = {
    endpoints: etcd.endpoints,
    prefix: '/understudy/main/',
    tls: null,
    login: null,
    attemptTimeoutMs: 10_000,
  };
  const reasons: string[] = [];
  const store = await openStoreWithRetry(
    { etcd: options, etcdTls: null },
    {
      kind: 'create',
      createState: async () => threeMembers(),
      findObstacle: () => findObstacleToEmptyCluster({ id: 'a', to }, 'machines'),
    },
    new AbortController().signal,
    reason => {
      reasons.push(reason);
      rmSync(to, { recursive: true, force: true });
    },
  );
  await store!.close();
  expect(reasons).toEqual([expect.stringMatching(/may have the archive of a lost cluster.*init --from/)]);
});
