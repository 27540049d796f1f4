import { cpSync, existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { type ClusterPaths, clusterPaths } from '../../src/cluster-dir/paths.ts';
import { beginDataSwap, commitDataSwap, rollBackDataSwap } from '../../src/cluster-dir/swap.ts';

/** Creates a cluster with members n1 and n2, and staged restore data. */
function clusterWithEarlierData(): ClusterPaths {
  const paths = clusterPaths(testDirectory());
  for (const path of [
    join(paths.members, 'n1'),
    join(paths.members, 'n2'),
    join(paths.restoreStaging, 'n1'),
    paths.run,
  ])
    mkdirSync(path, { recursive: true });
  writeFileSync(paths.state, 'present');
  writeFileSync(join(paths.members, 'n1', 'data'), 'present');
  writeFileSync(join(paths.restoreStaging, 'n1', 'data'), 'earlier');
  return paths;
}

const next = (paths: ClusterPaths) => ({ id: 'n1', directory: join(paths.restoreStaging, 'n1') });
const dataOf = (paths: ClusterPaths): string => readFileSync(join(paths.members, 'n1', 'data'), 'utf8');
const keptOf = (paths: ClusterPaths): string => join(paths.preRestore, 'today');

const expectRolledBack = (paths: ClusterPaths): void => {
  expect([dataOf(paths), readFileSync(paths.state, 'utf8')]).toEqual(['present', 'present']);
  expect([join(paths.members, 'n2'), keptOf(paths), paths.swapMarker].map(existsSync)).toEqual([true, false, false]);
};

test('an uncommitted swap is rolled back, including the state', async () => {
  const paths = clusterWithEarlierData();
  await beginDataSwap(paths, next(paths), keptOf(paths));
  expect(dataOf(paths)).toBe('earlier');
  writeFileSync(paths.state, 'earlier');
  await rollBackDataSwap(paths);
  expectRolledBack(paths);
});

test('a swap that failed midway is rolled back', async () => {
  const paths = clusterWithEarlierData();
  renameSync(paths.restoreStaging, `${paths.restoreStaging}-gone`);
  await expect(beginDataSwap(paths, next(paths), keptOf(paths))).rejects.toThrow(/ENOENT/);
  await rollBackDataSwap(paths);
  expectRolledBack(paths);
});

test('a committed swap is not rolled back', async () => {
  const paths = clusterWithEarlierData();
  await beginDataSwap(paths, next(paths), keptOf(paths));
  await commitDataSwap(paths);
  await rollBackDataSwap(paths);
  expect(dataOf(paths)).toBe('earlier');
  expect(existsSync(join(keptOf(paths), 'members', 'n2'))).toBe(true);
});

test('a rollback touches nothing outside the cluster, whatever its marker names', async () => {
  const original = clusterWithEarlierData();
  await beginDataSwap(original, next(original), keptOf(original));
  const copy = clusterPaths(testDirectory());
  cpSync(original.root, copy.root, { recursive: true });
  await rollBackDataSwap(copy);
  expectRolledBack(copy);
  expect(existsSync(join(keptOf(original), 'members'))).toBe(true);
});
