// Finds out whether one machine could go back to the version from before a major upgrade.

import { type ClusterState, type MemberId, type PostgresSettings, withoutResets } from '@understudy/core/cluster';
import { memberPaths } from '@understudy/postgres/formats';
import { type ClusterPaths, memberDirectory, upgradePaths } from '../../cluster-dir/paths.ts';
import { findFormerInstallation } from './binaries.ts';
import { holdsSystem } from './directories.ts';
import { requireSupportedConfiguration, requireSupportedSettings } from './settings.ts';

/**
 * Returns those of the local members `ids` that have data of the old version. Throws an Error if that version's
 * programs are missing, or reject the settings.
 */
export async function checkRollback(
  paths: ClusterPaths,
  state: ClusterState,
  ids: readonly MemberId[],
  operatorSettings: PostgresSettings,
): Promise<readonly MemberId[]> {
  const { from, oldSystemId } = state.upgrade!;
  const installation = await findFormerInstallation(paths, from);
  const settings = { ...operatorSettings, ...withoutResets(state.postgres?.values ?? {}) };
  await requireSupportedSettings(installation, settings, 'the cluster');
  const withOldData: MemberId[] = [];
  for (const id of ids) {
    const directory = memberDirectory(paths, id);
    const { dataDirectory } = memberPaths(directory);
    // A member that was down during the upgrade has not set its data aside.
    if (
      (await holdsSystem(upgradePaths(directory).previous, oldSystemId)) ||
      (await holdsSystem(dataDirectory, oldSystemId))
    )
      withOldData.push(id);
    // The member will be cloned, and keeps its present configuration.
    else await requireSupportedConfiguration(installation, paths, id);
  }
  return withOldData;
}
