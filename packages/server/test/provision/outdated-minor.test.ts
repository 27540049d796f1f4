import { chmodSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describeOutdatedMinor, hasDefect, KNOWN_DEFECTS } from '@understudy/postgres/install';
import { expect, test } from 'vitest';
import { PACKAGE_VERSIONS } from '../../../postgres/src/install/npm-binaries.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import { inspectLocalCluster } from '../../src/cli/client/target.ts';
import { checkPostgresBinaries } from '../../src/cli/doctor/postgresql.ts';
import { findOrInstallPostgres } from '../../src/provision/binaries.ts';
import { loadSettings } from '../../src/settings/load.ts';

test.each([
  ['18.7', ''],
  ['19beta1', ''],
  ['18.6 (Debian 18.6-1)', 'dumpOfReplica'],
  ['16.14', 'dumpOfReplica unloggedSequence replayDeadlock'],
  ['16.13', 'dumpOfReplica unloggedSequence replayCrash freeSpaceMap'],
])('PostgreSQL %s has the defects [%s], and the warning names them', (text, expected) => {
  const defects = Object.entries(KNOWN_DEFECTS).filter(([, defect]) => hasDefect(defect, text));
  expect(defects.map(([name]) => name).join(' ')).toBe(expected);
  const warning = describeOutdatedMinor({ major: Number.parseInt(text, 10), text });
  for (const [, { effect }] of defects) expect(warning).toContain(effect);
});

test('the embedded releases have no known defect, except those for which npm has no newer build', () => {
  const affected = [...PACKAGE_VERSIONS.values()].filter(version =>
    Object.values(KNOWN_DEFECTS).some(defect => hasDefect(defect, version)),
  );
  expect(affected).toEqual(['14.23.0-beta.17', '15.18.0-beta.17']);
});

test('the included release is the newest known one, and a start and `doctor` warn of the one before', async () => {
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
  expect(events).toMatchObject([{ message: expect.stringMatching(/package manager.*understudy cluster upgrade/) }]);
  const input = { flags: { provider: 'system', binDir }, env: {}, cwd: binDir, command: 'doctor', configPath: null };
  const context = { loadedSettings: await loadSettings(input, null), cluster: inspectLocalCluster(testDirectory()) };
  expect(await checkPostgresBinaries(context)).toMatchObject({
    result: 'warn',
    message: expect.stringContaining(`${older} is older than ${version.text}`),
  });
});
