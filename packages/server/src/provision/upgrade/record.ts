// The record of a major upgrade, from which the command and the supervisor learn its current step.

import { join } from 'node:path';
import { type MemberId, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import { isUpgradeUnconfirmed, type UpgradedData, type UpgradeStep } from '@understudy/core/failover';
import { isAccessible } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { DEFAULT_SETTINGS, type ServerSpec } from '@understudy/postgres/config';
import { memberPaths } from '@understudy/postgres/formats';
import type { MarkerFileContent } from '../../cluster-dir/directory.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { readSecrets } from '../../cluster-dir/secrets.ts';
import { writeFileDurably } from '../../store/durable-file.ts';
import type { PostgresInstallation } from '../binaries.ts';

export type RecordedBinaries = Pick<MarkerFileContent, 'provider' | 'binDir' | 'major'>;

export interface UpgradeRecord {
  readonly step: UpgradeStep;
  /** The primary, whose data is converted. */
  readonly member: MemberId;
  readonly from: RecordedBinaries;
  readonly to: RecordedBinaries;
  /** The old version's programs for pg_upgrade. They are not the cluster's own if those came from npm. */
  readonly oldBinDirectory: string;
  readonly installUser: string;
  /** Set from the step `swap` on. */
  readonly data?: UpgradedData;
  /** Set in the step `roll-back`. */
  readonly rolledBackAtMs?: number;
  /** Why the supervisor gave up. */
  readonly failure?: string;
}

/** Returns null if no upgrade is in progress or unconfirmed. Throws `state-corrupt`. */
export async function readUpgradeRecord({ upgradeRecord: path }: ClusterPaths): Promise<UpgradeRecord | null> {
  if (!(await isAccessible(path))) return null;
  try {
    const record = JSON.parse(await readFile(path, 'utf8')) as UpgradeRecord;
    // These values become parts of paths.
    if (`${record.member}${record.to.major}${record.rolledBackAtMs}`.includes('/'))
      throw new Error('a name has a slash');
    return record;
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
}

/** Writes the record durably, and returns it. */
export async function writeUpgradeRecord(
  { upgradeRecord }: ClusterPaths,
  record: UpgradeRecord,
): Promise<UpgradeRecord> {
  await writeFileDurably(upgradeRecord, `${JSON.stringify(record, null, 2)}\n`);
  return record;
}

/** Describes the new version's server in the staging directory. */
export async function buildTargetSpec(
  paths: ClusterPaths,
  member: MemberId,
  { provider, account }: PostgresInstallation,
  operatorSettings: PostgresSettings,
): Promise<ServerSpec> {
  return {
    provider,
    account,
    paths: memberPaths(join(paths.upgradeStaging, member)),
    // pg_upgrade chooses the port, and the agent writes the real settings at the first start.
    settings: { ...DEFAULT_SETTINGS, operatorSettings, port: 5432 },
    credentials: await readSecrets(paths.secrets),
  };
}

/**
 * Returns the upgrade whose old data is still kept, if there is one. `to` is null if the record cannot be read. Never
 * throws, because the status must always be available.
 */
export async function findUnconfirmedUpgrade(
  paths: ClusterPaths,
): Promise<{ readonly to: number | null; readonly directory: string } | undefined> {
  try {
    const record = await readUpgradeRecord(paths);
    return record?.data && isUpgradeUnconfirmed(record.step)
      ? { to: record.data.major, directory: paths.upgrade }
      : undefined;
  } catch {
    return { to: null, directory: paths.upgrade };
  }
}
