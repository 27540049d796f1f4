import { chownSync, mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { expect, test } from 'vitest';
import { has } from '../../../../test/support/requirements.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import { loadSettings } from '../../src/settings/load.ts';

/** Creates the files, and returns a function that loads the settings in the subdirectory a/b. */
function prepare(files: readonly string[], content = '{}') {
  const root = testDirectory();
  for (const file of [...files, 'a/b/other']) {
    mkdirSync(dirname(join(root, file)), { recursive: true });
    writeFileSync(join(root, file), content);
  }
  const input = { env: {}, cwd: join(root, 'a/b'), command: 'up', configPath: null };
  return { root, load: async (flags = {}) => (await loadSettings({ ...input, flags })).settings };
}

test.each([
  [[], 'a/b'],
  [['understudy.yaml', '.git'], ''],
  [['understudy-data/understudy.json'], ''],
  [['understudy.yaml', 'a/understudy-data/understudy.json'], 'a'],
  [['understudy.yaml', 'a/.git'], 'a/b'],
])('with the files %j, a command in a/b uses the cluster in "%s"', async (files, project) => {
  const { root, load } = prepare(files);
  expect(resolve(root, 'a/b', (await load()).data)).toBe(join(root, project, 'understudy-data'));
});

test("the file's paths are relative to the file, and those of flags to the working directory", async () => {
  const { root, load } = prepare(['understudy.yaml'], '{ data: db, init: a.sql, backups: { to: archive } }');
  expect(await load({ init: 'b.sql' })).toMatchObject({
    data: join(root, 'db'),
    init: 'b.sql',
    backups: { to: join(root, 'archive') },
  });
  for (const to of ['none', 's3://bucket/prefix'])
    expect((await prepare(['understudy.yaml'], `backups: { to: "${to}" }`).load()).backups.to).toBe(to);
});

test.runIf(has('root'))("another account's file in a parent directory is ignored", async () => {
  const { root, load } = prepare(['understudy.yaml'], 'binDir: planted');
  chownSync(join(root, 'understudy.yaml'), 54_321, 0);
  expect((await load()).binDir).toBeNull();
});
