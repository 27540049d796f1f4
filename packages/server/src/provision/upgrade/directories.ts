// The changes that a major upgrade makes to a cluster's directory: swap, roll back and discard. Each can be repeated
// after a crash at any point.

import { dirname, join } from 'node:path';
import { stringifyWithLsns } from '@understudy/core/cluster';
import { buildRolledBackState, buildUpgradedState, decideUpgradeRecovery } from '@understudy/core/failover';
import { isAccessible, syncDirectory } from '@understudy/os';
import { readdir, rename, rm } from '@understudy/os/fs';
import { memberPaths } from '@understudy/postgres/formats';
import { killLeftoverServer, removeMemberDirectory } from '@understudy/postgres/instance';
import {
  ensureTraversableDirectory,
  inspectClusterDirectory,
  writeDirectoryMarker,
} from '../../cluster-dir/directory.ts';
import { lockDirectory } from '../../cluster-dir/lock.ts';
import { stopOrphanedServers } from '../../cluster-dir/orphans.ts';
import { transferWalLocations } from '../../cluster-dir/other-disks.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { writeFileDurably } from '../../store/durable-file.ts';
import { EmbeddedStore, readStateFile } from '../../store/embedded.ts';
import { type RecordedBinaries, readUpgradeRecord, type UpgradeRecord, writeUpgradeRecord } from './record.ts';

const previousMembers = ({ upgrade }: ClusterPaths): string => join(upgrade, 'previous-members');
const previousState = ({ upgrade }: ClusterPaths): string => join(upgrade, 'previous-state.json');

/** Returns where a rollback keeps the new version's data. */
export const rolledBackDirectory = ({ preRestore }: ClusterPaths, { to, rolledBackAtMs }: UpgradeRecord): string =>
  join(preRestore, `postgres-${to.major}-${rolledBackAtMs}`);

/** Completes or undoes an interrupted upgrade, so that the cluster can start. Throws `already-running`. */
export async function recoverInterruptedUpgrade(paths: ClusterPaths): Promise<void> {
  if (!(await isAccessible(paths.upgradeRecord))) return;
  const lock = await lockDirectory(paths.lock);
  try {
    // A killed supervisor is restarted automatically, and may have finished the recovery before the lock was taken.
    const record = await readUpgradeRecord(paths);
    if (record === null) return;
    const store = await EmbeddedStore.open(paths.state);
    await recoverUpgrade(paths, store, record).finally(() => store.close());
  } finally {
    await lock.release();
  }
}

/** Performs what `decideUpgradeRecovery` asks for. The caller must hold the cluster directory's lock. */
export async function recoverUpgrade(paths: ClusterPaths, store: EmbeddedStore, record: UpgradeRecord): Promise<void> {
  const recovery = decideUpgradeRecovery(record.step);
  if (recovery === 'none') return;
  if (recovery === 'swap') return await swapInUpgradedData(paths, store, record);
  if (recovery !== 'discard') await stopAllServers(paths);
  if (recovery === 'roll-back') await swapInPreviousData(paths, store, record);
  // The discarded data may have filled the disk, so it must go before the state is written.
  await discardUpgradeData(paths);
  const { upgradingTo, ...state } = store.current.state;
  if (upgradingTo !== undefined) await store.update(() => state);
  // A failure stays recorded until the waiting command has read it.
  if (record.failure === undefined) await rm(paths.upgradeRecord);
}

/** Deletes the staging directory and the data that was kept for a rollback. */
export async function discardUpgradeData({ upgrade, upgradeStaging }: ClusterPaths): Promise<void> {
  if (await isAccessible(upgradeStaging))
    for (const id of await readdir(upgradeStaging)) await removeMemberDirectory(join(upgradeStaging, id));
  await rm(upgrade, { recursive: true, force: true });
}

async function stopAllServers(paths: ClusterPaths): Promise<void> {
  await stopOrphanedServers(paths.root);
  if (!(await isAccessible(paths.members))) return;
  for (const id of await readdir(paths.members))
    await killLeftoverServer(memberPaths(join(paths.members, id)).dataDirectory);
}

async function swapInUpgradedData(paths: ClusterPaths, store: EmbeddedStore, record: UpgradeRecord): Promise<void> {
  const data = record.data!;
  if (await isAccessible(paths.upgradeStaging))
    await replaceMembers(paths, paths.upgradeStaging, previousMembers(paths));
  await transferWalLocations(previousMembers(paths), paths.members);
  await recordBinaries(paths, record.to);
  if (store.current.state.systemId !== data.systemId) {
    await writeFileDurably(previousState(paths), stringifyWithLsns(store.current));
    await store.update(state => buildUpgradedState(state, data));
  }
  await writeUpgradeRecord(paths, { ...record, step: 'analyze' });
}

async function swapInPreviousData(paths: ClusterPaths, store: EmbeddedStore, record: UpgradeRecord): Promise<void> {
  if (await isAccessible(previousMembers(paths)))
    await replaceMembers(paths, previousMembers(paths), rolledBackDirectory(paths, record));
  await transferWalLocations(rolledBackDirectory(paths, record), paths.members);
  await recordBinaries(paths, record.from);
  // The saved state is deleted only after it has been put back.
  if (!(await isAccessible(previousState(paths)))) return;
  const saved = (await readStateFile(previousState(paths))).state;
  await store.update(state => buildRolledBackState(saved, state, record.rolledBackAtMs!));
}

async function replaceMembers({ members, root }: ClusterPaths, replacement: string, keepAt: string): Promise<void> {
  await ensureTraversableDirectory(dirname(keepAt));
  if (!(await isAccessible(keepAt))) await rename(members, keepAt);
  await rename(replacement, members);
  for (const directory of [dirname(keepAt), dirname(replacement), root]) await syncDirectory(directory);
}

async function recordBinaries(paths: ClusterPaths, binaries: RecordedBinaries): Promise<void> {
  const content = await inspectClusterDirectory(paths);
  if (content.kind === 'ours') await writeDirectoryMarker(paths, { ...content.marker, binDir: undefined, ...binaries });
}
