import { validateClusterSetting } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { parseAutoConf, withAutoConfChanges } from '../../src/config/auto-conf.ts';
import { managedSettingNames } from '../../src/config/settings.ts';

const TEXT = `# A comment\nTimeZone = 'UTC'\nwork_mem 4MB # old\nwork_mem='8MB'\napp.x = 'it''s \\\\ \\'a\\''\napp.empty = ''\n`;

test('the last value of each name counts', () => {
  expect(parseAutoConf(TEXT)).toEqual({ timezone: 'UTC', work_mem: '8MB', 'app.x': `it's \\ 'a'`, 'app.empty': '' });
});

test('a change replaces all lines of its name, and keeps the others', () => {
  expect(withAutoConfChanges(TEXT, { timezone: 'UTC', jit: null })).toBe(TEXT);
  expect(withAutoConfChanges(TEXT, { work_mem: null, 'app.x': `'\\`, 'app.empty': null })).toBe(
    `# A comment\nTimeZone = 'UTC'\napp.x = '''\\\\'\n`,
  );
});

test('the cluster holds no setting that the agents remove from postgresql.auto.conf', () => {
  expect([...managedSettingNames(19)].filter(name => validateClusterSetting(name, 'on') === null)).toEqual([]);
});
