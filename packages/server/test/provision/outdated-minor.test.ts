import { chmodSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { describeOutdatedMinor } from '../../src/postgres/install/minor-releases.ts';
import { findOrInstallPostgres } from '../../src/provision/binaries.ts';
import { testDirectory } from '../store/fixture.ts';

test('the included release is the newest known one, and a start with the one before warns', async () => {
  const { version } = (await findOrInstallPostgres({ provider: 'embedded', binDir: null, postgresMajor: null }))
    .provider;
  expect(describeOutdatedMinor(version)).toBeNull();
  const older = version.text.replace(/\d+$/, minor => String(Number(minor) - 1));
  const binDir = testDirectory();
  chmodSync(binDir, 0o755);
  for (const name of ['postgres', 'initdb'])
    writeFileSync(join(binDir, name), `#!/bin/sh\necho 'postgres (PostgreSQL) ${older} (Debian)'`, { mode: 0o755 });
  const events: unknown[] = [];
  await findOrInstallPostgres({ provider: 'system', binDir, postgresMajor: null }, event => events.push(event));
  expect(events).toMatchObject([
    { state: 'warning', message: expect.stringContaining(`${older} is older than ${version.text}`) },
  ]);
});
