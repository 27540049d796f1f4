// The check that each machine of a standby cluster makes before the cluster copies its source again.

import { type MemberId, type PostgresSettings, type Settings, standbyClusterSlotName } from '@understudy/core/cluster';
import type { UpgradingState } from '@understudy/core/failover';
import { getFirstRow, type TlsFilePaths } from '@understudy/postgres/client';
import { readDefaultHotStandbyLimits } from '@understudy/postgres/config';
import { preferSuperuser } from '@understudy/postgres/instance';
import { requireDiskSpace } from '../../cluster-dir/directory.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../../cluster-dir/secrets.ts';
import type { PostgresInstallation } from '../binaries.ts';
import { requireCompatibleInstallation } from '../import-checks.ts';
import { checkSourceCluster, readStandbySourcePassword } from '../standby-source.ts';
import { findInstallationWithTools } from './binaries.ts';
import { queryRows, requireAcceptedSettings } from './check.ts';

interface NewCopyInputs extends PostgresInstallation {
  readonly paths: ClusterPaths;
  readonly state: UpgradingState;
  /** The members on this machine. */
  readonly ids: readonly MemberId[];
  readonly settings: Settings;
  readonly secrets: () => ClusterSecrets;
  readonly machineTls: TlsFilePaths | null;
}

const SIZE_SQL =
  "SELECT sum(pg_database_size(oid)) AS bytes FROM pg_database WHERE has_database_privilege(oid, 'CONNECT')";

/** Returns warnings. Throws an error that says why this machine could not run a copy of the source. */
export async function checkNewCopy(
  { paths, state, ids, settings, secrets, machineTls, provider, account }: NewCopyInputs,
  operatorSettings: PostgresSettings,
  signal: AbortSignal,
): Promise<readonly string[]> {
  const { upgrade } = state;
  const installation =
    provider.version.major === upgrade.to ? { provider, account } : await findInstallationWithTools(paths, upgrade);
  await requireAcceptedSettings(installation, state, operatorSettings);
  const password = (await readStandbySourcePassword(settings)).source ?? secrets().replication;
  const { endpoint } = await checkSourceCluster(state.standby!.source, {
    password,
    tls: machineTls,
    requirements: {
      systemId: upgrade.sourceSystemId!,
      major: upgrade.to,
      standbyLimits: await readDefaultHotStandbyLimits(installation, operatorSettings),
      slotName: standbyClusterSlotName(state.name),
    },
  });
  const source = preferSuperuser(endpoint, secrets());
  const size = getFirstRow(await queryRows(source, SIZE_SQL));
  await requireDiskSpace(paths.members, ids.length, Number(size['bytes']));
  const options = { ...installation, operatorSettings, signal, method: 'standby-cluster' } as const;
  return await requireCompatibleInstallation(source, options, () => undefined, Error);
}
