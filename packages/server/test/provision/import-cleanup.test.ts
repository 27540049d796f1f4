import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { clusterPaths } from '../../src/cluster-dir/paths.ts';
import { releaseImportSlots } from '../../src/provision/import-cleanup.ts';

test.each([undefined, null, ['copy']])('a record with the pattern %j drops no slot on the source', async pattern => {
  const paths = clusterPaths(testDirectory());
  mkdirSync(dirname(paths.importSource), { recursive: true });
  writeFileSync(paths.importSource, JSON.stringify({ source: { host: '127.0.0.1', port: 1 }, pattern }));
  const warnings: string[] = [];
  const error = await releaseImportSlots(paths, text => warnings.push(text)).catch((cause: unknown) => cause);
  expect(warnings).toEqual([]);
  expect(error).toMatchObject({ code: 'format-unknown', message: expect.stringContaining('pattern') });
});
