// The changes that a major upgrade makes to a member's directory. Each can be repeated after a crash at any point.
// `stop` must end the member's agent and server, and is called only if the data directory has to change.

import { join } from 'node:path';
import type { MajorUpgrade } from '@understudy/core/cluster';
import { isAccessible, nullIfMissing, type OsAccount, syncDirectory } from '@understudy/os';
import { lstat, rename, rm } from '@understudy/os/fs';
import { removeSavedConfiguration, saveConfiguration } from '@understudy/postgres/config';
import { saveWalLocation, transferWalLocation } from '@understudy/postgres/datadir';
import { memberPaths, readControlFile, stagingDirectoryPath } from '@understudy/postgres/formats';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { upgradePaths } from '../../cluster-dir/paths.ts';

export interface UpgradedMember {
  readonly account: OsAccount | null;
  readonly directory: string;
  readonly stop: () => Promise<void>;
}

/** pg_upgrade --link renames pg_control, because the old directory is unusable once the new version has written. */
const disabledControlFile = (data: string): string => join(data, 'global', 'pg_control.old');
const controlFile = (data: string): string => join(data, 'global', 'pg_control');
const remove = (path: string): Promise<void> => rm(path, { recursive: true, force: true });

/** True if the directory has a readable pg_control with this system identifier. */
export const holdsSystem = async (data: string, systemId: string | undefined): Promise<boolean> =>
  (await readControlFile(data).catch(() => ({ systemId: null }))).systemId === systemId;

/** Undoes the check and the conversion. The new version has not served clients, so linked files are unchanged. */
export async function discardConvertedData({ directory, stop }: UpgradedMember): Promise<void> {
  const { staging, conversionMarker } = upgradePaths(directory);
  const { dataDirectory } = memberPaths(directory);
  if (await isAccessible(conversionMarker)) {
    // An agent must not attach to a server that pg_upgrade has started.
    await stop();
    if (!(await isAccessible(controlFile(dataDirectory))))
      await rename(disabledControlFile(dataDirectory), controlFile(dataDirectory));
    await syncDirectory(join(dataDirectory, 'global'));
  }
  if (await isAccessible(staging)) await removeMemberDirectory(staging);
}

/** Sets the old version's data aside. The primary gets its converted data, and a replica is left to be cloned. */
export async function switchToNewData(member: UpgradedMember, { oldSystemId }: MajorUpgrade): Promise<void> {
  const paths = memberPaths(member.directory);
  const { staging, previous } = upgradePaths(member.directory);
  const isLinked = await isAccessible(disabledControlFile(paths.dataDirectory));
  const wal = join(paths.dataDirectory, 'pg_wal');
  if (isLinked && (await lstat(wal).catch(nullIfMissing))?.isSymbolicLink()) {
    // Clients would wait for a copy of WAL that is of no further use.
    await saveWalLocation(paths);
    await rm(wal);
  }
  const isOutdated = isLinked || (await holdsSystem(paths.dataDirectory, oldSystemId));
  await replaceData(member, isOutdated, previous, memberPaths(staging).dataDirectory);
}

/** Sets the new version's data aside, and puts the old data back. A member without usable old data is cloned. */
export async function switchToOldData(member: UpgradedMember, upgrade: MajorUpgrade): Promise<void> {
  const { dataDirectory } = memberPaths(member.directory);
  const { staging, previous, rolledBackPrefix } = upgradePaths(member.directory);
  // A primary that was lost just after the conversion has not switched yet.
  if (await isAccessible(memberPaths(staging).dataDirectory)) await switchToNewData(member, upgrade);
  await removeLinkedData(member);
  const isOutdated = await holdsSystem(dataDirectory, upgrade.newSystemId);
  await replaceData(member, isOutdated, `${rolledBackPrefix}${Number(upgrade.sequence)}`, previous);
  await remove(staging);
}

/** Sets a standby cluster's data aside, so that the member is cloned. Does nothing in an ordinary upgrade. */
export async function setAsideForNewCopy(member: UpgradedMember, upgrade: MajorUpgrade): Promise<void> {
  if (upgrade.sourceSystemId === undefined) return;
  const { dataDirectory } = memberPaths(member.directory);
  const isOutdated = await holdsSystem(dataDirectory, upgrade.oldSystemId);
  const keepAt = `${dataDirectory}.before-copy-${Number(upgrade.sequence)}`;
  await replaceData(member, isOutdated, keepAt, memberPaths(upgradePaths(member.directory).staging).dataDirectory);
}

async function replaceData(
  { account, directory, stop }: UpgradedMember,
  isOutdated: boolean,
  keepAt: string,
  replacement: string,
): Promise<void> {
  const paths = memberPaths(directory);
  if (!isOutdated && (await isAccessible(paths.dataDirectory))) return;
  await stop();
  if (!(await isAccessible(directory))) return;
  await remove(stagingDirectoryPath(paths));
  if (await isAccessible(replacement)) await removeSavedConfiguration(paths);
  else if (isOutdated) await saveConfiguration(account, paths);
  if (isOutdated) await rename(paths.dataDirectory, keepAt);
  await transferWalLocation(account, { ...paths, dataDirectory: keepAt }, paths, replacement);
  if (await isAccessible(replacement)) await rename(replacement, paths.dataDirectory);
  await syncDirectory(directory);
}

/** Deletes old data that pg_upgrade has disabled. Its links would keep dropped tables from freeing their space. */
export async function removeLinkedData({ directory }: UpgradedMember): Promise<void> {
  const { previous } = upgradePaths(directory);
  if ((await lstat(controlFile(previous)).catch(nullIfMissing)) === null) await remove(previous);
}

export async function removeOldData({ directory }: UpgradedMember): Promise<void> {
  const { previous, staging } = upgradePaths(directory);
  for (const path of [previous, staging]) await remove(path);
}
