// Checks settings against the programs of another major version than the one that they were written for.

import { type MemberId, type PostgresSettings, withoutResets } from '@understudy/core/cluster';
import { readMemberConfiguration } from '@understudy/postgres/config';
import { findUnsupportedSettings, type UnsupportedSetting } from '@understudy/postgres/external';
import { memberPaths } from '@understudy/postgres/formats';
import { type ClusterPaths, memberDirectory } from '../../cluster-dir/paths.ts';
import type { SourcedSettings } from '../../settings/load.ts';
import type { PostgresInstallation } from '../binaries.ts';

/** Throws an Error if these programs would not start with the settings. `owner` names a member, or the cluster. */
export async function requireSupportedSettings(
  installation: PostgresInstallation,
  settings: PostgresSettings,
  owner: string,
): Promise<void> {
  const reasons = (await findUnsupportedSettings(installation, settings)).map(({ reason }) => reason);
  if (reasons.length === 0) return;
  const { major } = installation.provider.version;
  throw new Error(`PostgreSQL ${major} rejects the settings of ${owner}: ${reasons.join('; ')}`);
}

/** Like `requireSupportedSettings`, for the files in a member's data directory. */
export async function requireSupportedConfiguration(
  installation: PostgresInstallation,
  paths: ClusterPaths,
  id: MemberId,
): Promise<void> {
  const { dataDirectory } = memberPaths(memberDirectory(paths, id));
  const { settings } = await readMemberConfiguration(dataDirectory);
  await requireSupportedSettings(installation, settings, `${id} (user.conf or another file in ${dataDirectory})`);
}

/** Leaves these settings out of `postgres:`. A value that was edited since stays, and is validated like any other. */
export function withoutUnsupportedSettings<Config extends SourcedSettings>(
  config: Config,
  unsupported: readonly UnsupportedSetting[] = [],
): Config {
  const { postgres } = config.settings;
  const changes = unsupported
    .filter(({ name, value }) => postgres[name] === value)
    .map(each => [each.name, each.replacement]);
  return {
    ...config,
    settings: { ...config.settings, postgres: withoutResets({ ...postgres, ...Object.fromEntries(changes) }) },
  };
}
