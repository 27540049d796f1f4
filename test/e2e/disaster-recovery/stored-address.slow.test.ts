// Earlier releases stored addresses that are invalid now, and a cluster keeps its address if `up` does not repeat it.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { BUCKET_ENV, ImitatedBucket } from '../../../packages/archive/test/imitated-bucket.ts';
import { TestCluster } from '../../support/cluster.ts';

test('a stored address continues without its login, or is refused, and its secret is not printed', async () => {
  const [bucket, proxy] = [await ImitatedBucket.start(), await ImitatedBucket.start()];
  const cluster = await TestCluster.prepare();
  onTestFinished(async () => {
    await cluster.destroy();
    await Promise.all([bucket.close(), proxy.close()]);
    vi.unstubAllEnvs();
  });
  // Only the proxy is asked, and only with this region, if the archiver inherits the environment.
  proxy.region = 'eu-west-1';
  const env = { ...BUCKET_ENV, no_proxy: '', HTTP_PROXY: proxy.endpoint, AWS_DEFAULT_REGION: proxy.region };
  for (const [name, value] of Object.entries(env)) vi.stubEnv(name, value);
  const address = bucket.address('shop');
  const path = join(cluster.data, 'state.json');
  const restartWith = async (stored: string) => {
    await cluster.command('down');
    writeFileSync(path, readFileSync(path, 'utf8').replace(/s3:[^"]+/, stored));
    return await cluster.up();
  };
  expect(await cluster.up('--replicas', '0', '--backups-to', address)).toMatchObject({ code: 0 });
  expect(await cluster.command('backup', 'create')).toMatchObject({ code: 0 });

  expect(await restartWith(address.replace('s3://', 's3://me:hunter2@'))).toMatchObject({ code: 0 });
  expect(await cluster.command('backup', 'create')).toMatchObject({ code: 0 });
  const outputs = [await cluster.command('config', 'get', 'backups.to'), await cluster.command('status', '--json')];
  expect(outputs[0]!.stdout).toContain(address);

  const refusal = await restartWith(`${address}&secret=hunter2`);
  expect(refusal).toMatchObject({ code: 2, stderr: expect.stringMatching(/--backups-to.*credentials/) });
  outputs.push(refusal, await cluster.command('restore', '--to', 'latest', '--yes'));
  outputs.push(await cluster.command('backup', 'list'), await cluster.command('doctor'));
  expect(JSON.stringify(outputs)).not.toContain('hunter2');

  expect(await cluster.up('--backups-to', address)).toMatchObject({ code: 0 });
  expect(await cluster.command('backup', 'create')).toMatchObject({ code: 0 });
  expect([bucket.requests, proxy.requests.filter(({ status }) => status === 301)]).toEqual([[], []]);
});
