import { mkdir, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../../store/test/fixture.ts';
import { checkKeptData } from '../../../src/cli/doctor/kept-data.ts';
import { clusterPaths } from '../../../src/cluster-dir/paths.ts';

test('names the kept directories with their sizes, and not the data in use', async () => {
  const paths = clusterPaths(testDirectory());
  expect(await checkKeptData({ cluster: { paths } })).toMatchObject({ result: 'ok' });
  const kept = [
    'kept/20260101',
    'members/n1/data.before-restore-12',
    'members/n1/data.replaced',
    'members/n1/diverged',
  ];
  for (const name of [...kept, 'members/n1/data']) {
    await mkdir(join(paths.root, name, 'base'), { recursive: true });
    await writeFile(join(paths.root, name, 'base', '1'), Buffer.alloc(2048));
  }
  const message = kept.map(name => `${join(paths.root, name)} (2.0 kB)`).join(', ');
  expect(await checkKeptData({ cluster: { paths } })).toMatchObject({ result: 'warn', message });
});
