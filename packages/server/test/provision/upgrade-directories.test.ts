// The swap and the rollback of a major upgrade reach the same result from every point at which they can be interrupted.

import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, expect, it, vi } from 'vitest';
import { inspectClusterDirectory, writeDirectoryMarker } from '../../src/cluster-dir/directory.ts';
import { createInitialState, createMemberSpec } from '../../src/cluster-dir/members.ts';
import { type ClusterPaths, clusterPaths } from '../../src/cluster-dir/paths.ts';
import {
  recoverInterruptedUpgrade,
  recoverUpgrade,
  rolledBackDirectory,
} from '../../src/provision/upgrade/directories.ts';
import {
  findUnconfirmedUpgrade,
  readUpgradeRecord,
  type UpgradeRecord,
  writeUpgradeRecord,
} from '../../src/provision/upgrade/record.ts';
import { EmbeddedStore, readStateFile } from '../../src/store/embedded.ts';

const SWAP: UpgradeRecord = {
  step: 'swap',
  member: 'n1',
  from: { provider: 'system', binDir: '/17', major: 17 },
  to: { provider: 'conda', major: 18 },
  oldBinDirectory: '/17',
  installUser: 'postgres',
  data: { member: 'n1', major: 18, systemId: '18', timeline: 2, atMs: 1 },
};
const ROLLBACK: UpgradeRecord = { ...SWAP, step: 'roll-back', rolledBackAtMs: 2 };

let paths: ClusterPaths;
afterEach(() => rmSync(paths.root, { recursive: true }));

async function describeCluster(): Promise<unknown[]> {
  const content = await inspectClusterDirectory(paths);
  const { systemId, upgradingTo } = (await readStateFile(paths.state)).state;
  const { major, binDir } = content.kind === 'ours' ? content.marker : { major: 0, binDir: '' };
  return [readdirSync(paths.members), major, binDir, systemId, upgradingTo, (await readUpgradeRecord(paths))?.step];
}

async function createConvertedCluster(): Promise<EmbeddedStore> {
  paths = clusterPaths(mkdtempSync(join(tmpdir(), 'upgrade-')));
  for (const path of [paths.run, paths.preRestore, join(paths.members, 'old'), join(paths.upgradeStaging, 'new')])
    mkdirSync(path, { recursive: true });
  await writeDirectoryMarker(paths, { schema: 1, cluster: 'main', createdAtMs: 0, port: 1, httpPort: 2, ...SWAP.from });
  const durability = { mode: 'quorum', acks: 1, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 } as const;
  const state = createInitialState('main', [createMemberSpec('n1', '127.0.0.1', 3)], durability);
  return await EmbeddedStore.create(paths.state, { ...state, systemId: '17', upgradingTo: 18 });
}

it.each([0, 1, 2, 'all'] as const)('finishes a swap and a rollback after %s of their renames', async done => {
  await createConvertedCluster();
  const interruptAndRecover = async (record: UpgradeRecord, replacement: string, keepAt: string): Promise<void> => {
    await writeUpgradeRecord(paths, record);
    if (done === 'all') await recoverInterruptedUpgrade(paths);
    if (done === 1 || done === 2) renameSync(paths.members, keepAt);
    if (done === 2) renameSync(replacement, paths.members);
    await writeUpgradeRecord(paths, record);
    await recoverInterruptedUpgrade(paths);
  };
  const previous = join(paths.upgrade, 'previous-members');

  await interruptAndRecover(SWAP, paths.upgradeStaging, previous);
  expect(await describeCluster()).toEqual([['new'], 18, undefined, '18', undefined, 'analyze']);
  await interruptAndRecover(ROLLBACK, previous, rolledBackDirectory(paths, ROLLBACK));
  expect(await describeCluster()).toEqual([['old'], 17, '/17', '17', undefined, undefined]);
  expect(readdirSync(rolledBackDirectory(paths, ROLLBACK))).toEqual(['new']);
});

it('undoes a conversion that has filled the disk', async () => {
  const store = await createConvertedCluster();
  const write = store.compareAndSwap.bind(store);
  vi.spyOn(store, 'compareAndSwap').mockImplementation((...args) =>
    existsSync(paths.upgradeStaging) ? Promise.reject(new Error('no space left on device')) : write(...args),
  );
  await recoverUpgrade(paths, store, await writeUpgradeRecord(paths, { ...SWAP, step: 'convert' }));
  expect(await describeCluster()).toEqual([['old'], 17, '/17', '17', undefined, undefined]);
});

it('does nothing if another supervisor has recovered the upgrade while this one took the lock', async () => {
  await createConvertedCluster();
  await writeUpgradeRecord(paths, { ...SWAP, step: 'convert' });
  // With a FIFO as the lock file, the recovery waits there until the test has closed it.
  execFileSync('mkfifo', [paths.lock]);
  const recovered = recoverInterruptedUpgrade(paths);
  const lock = await open(paths.lock, 'w');
  for (const path of [paths.upgradeRecord, paths.lock]) rmSync(path);
  await lock.close();
  await recovered;
  expect(await describeCluster()).toEqual([['old'], 17, '/17', '17', 18, undefined]);
});

it('an unreadable record counts as an unconfirmed upgrade to an unknown version', async () => {
  await createConvertedCluster();
  expect(await findUnconfirmedUpgrade(paths)).toBeUndefined();
  writeFileSync(paths.upgradeRecord, '{"step":');
  expect(await findUnconfirmedUpgrade(paths)).toEqual({ to: null, directory: paths.upgrade });
});
