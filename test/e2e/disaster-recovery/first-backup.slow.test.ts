import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';

test('backup create waits for an archiver that started before the server', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expect(await cluster.up('--replicas', '0', '--backups-to', join(cluster.parent, 'archive'))).toMatchObject({
    code: 0,
  });
  expect(await cluster.command('backup', 'create')).toMatchObject({ code: 0 });
});
