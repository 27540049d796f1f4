import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { PostgresProvider } from '@understudy/postgres/install';
import { expect, it } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { fingerprintFile, InstalledBinaries } from '../../src/state/installed-binaries.ts';

const provider = (text: string): PostgresProvider => ({
  kind: 'system',
  binDirectory: '/b',
  postgres: '/b/postgres',
  initdb: '/b/initdb',
  version: { major: Number.parseInt(text, 10), text },
});

it('detects newly installed binaries, and keeps the previous ones if they are unusable', async () => {
  const file = join(testDirectory(), 'postgres');
  let installed: PostgresProvider | null = provider('15.18 (Debian 15.18-0+deb12u1)');
  let lookups = 0;
  const find = async (): Promise<PostgresProvider> => {
    lookups += 1;
    if (installed === null) throw new Error('half installed');
    return installed;
  };
  writeFileSync(file, 'one');
  const binaries = new InstalledBinaries(await find(), find, () => fingerprintFile(file));
  await binaries.refresh();
  await binaries.refresh();
  expect([binaries.version, lookups]).toEqual([150_018, 1]);

  installed = null;
  writeFileSync(file, 'half');
  await expect(binaries.refresh()).rejects.toThrow('half installed');
  expect(binaries.version).toBe(150_018);

  installed = provider('15.19');
  await binaries.refresh();
  expect(binaries.version).toBe(150_019);
  expect(binaries.provider.version.text).toBe('15.19');
});
