import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ensureIgnoredByGit } from '@understudy/os';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { removeClusterFiles } from '../../src/cli/commands/destroy.ts';
import { clusterPaths } from '../../src/cluster-dir/paths.ts';

test("destroy removes all that Understudy has written, and nothing of the user's", async () => {
  const root = testDirectory();
  const ours = ['import-differences.txt', 'state-copy.json', 'view-copy.json.new', 'state.json.previous.new'];
  for (const name of [...ours, 'understudy.json', 'understudy.json.new', 'state.json.mine', '.gitignore'])
    writeFileSync(join(root, name), 'text\n');
  for (const name of ['members', 'members.1']) mkdirSync(join(root, name));
  await ensureIgnoredByGit(root);
  await removeClusterFiles(clusterPaths(root));
  expect(readdirSync(root)).toEqual(['.gitignore', 'members.1', 'state.json.mine']);
  expect(readFileSync(join(root, '.gitignore'), 'utf8')).toBe('text\n');
});
