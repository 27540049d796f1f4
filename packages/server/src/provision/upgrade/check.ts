// The first step of a major upgrade, which each machine runs while the cluster serves clients. The primary's machine
// also creates the new version's empty data directory, checks that the data can be moved into it, and rehearses that.

import { join } from 'node:path';
import { type ClusterState, type MemberId, type PostgresSettings, withoutResets } from '@understudy/core/cluster';
import { listFallbackCandidates, type UpgradingState } from '@understudy/core/failover';
import { type CopyDifference, formatNameList } from '@understudy/core/import';
import { isAccessible, makePrivateDirectory } from '@understudy/os';
import { lstat, rm, stat, writeFile } from '@understudy/os/fs';
import { type Credentials, type Endpoint, getFirstRow, type QueryRow, queryOnce } from '@understudy/postgres/client';
import { DEFAULT_SETTINGS, validateSettings } from '@understudy/postgres/config';
import {
  copyConfigurationToTarget,
  type DataDirectoryFormat,
  initializeUpgradeTarget,
  type PgUpgradeOptions,
  runPgUpgrade,
} from '@understudy/postgres/datadir';
import { rehearseUpgrade } from '@understudy/postgres/external';
import { memberPaths } from '@understudy/postgres/formats';
import type { PostgresProvider } from '@understudy/postgres/install';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { requireDiskSpace } from '../../cluster-dir/directory.ts';
import { measureLinkedWal } from '../../cluster-dir/other-disks.ts';
import { type ClusterPaths, memberDirectory, upgradePaths } from '../../cluster-dir/paths.ts';
import type { FoundInstallation, PostgresInstallation } from '../binaries.ts';
import { requireCompatibleInstallation } from '../import-checks.ts';
import { findInstallationWithTools } from './binaries.ts';
import { requireSupportedConfiguration } from './settings.ts';
import { describeWalConsumers } from './wal-consumers.ts';

const QUERY_TIMEOUT_MS = 600_000;
const MAX_PRINTED_DIFFERENCES = 10;

export interface UpgradeCheckInputs {
  readonly paths: ClusterPaths;
  readonly state: UpgradingState;
  /** The members on this machine, and the programs that they run. */
  readonly ids: readonly MemberId[];
  readonly provider: PostgresProvider;
  readonly primary: Endpoint;
  readonly credentials: Credentials;
  /** The settings under `postgres:` in the configuration. */
  readonly operatorSettings: PostgresSettings;
  readonly signal: AbortSignal;
}

export interface CheckedUpgrade {
  readonly installation: FoundInstallation;
  /** Null unless the primary is on this machine. */
  readonly conversion: Omit<PgUpgradeOptions, 'signal'> | null;
  readonly warnings: readonly string[];
}

const FORMAT_SQL = `SELECT json_build_object('installUser', pg_get_userbyid(10),
    'hasChecksums', current_setting('data_checksums')::bool,
    'walSegmentMb', pg_size_bytes(current_setting('wal_segment_size')) / 1048576,
    'encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype) AS format,
    (SELECT sum(pg_database_size(oid)) FROM pg_database) AS bytes
  FROM pg_database WHERE datname = 'template0'`;

/** Throws an error that says what prevents the upgrade. The caller must discard the staging directory. */
export async function checkUpgrade(inputs: UpgradeCheckInputs): Promise<CheckedUpgrade> {
  const { paths, state, ids, primary, credentials, operatorSettings, signal } = inputs;
  const warnings = (await Promise.all(ids.map(id => checkDirectory(memberDirectory(paths, id))))).flat();
  await requireNothingLeftBehind(primary);
  const localPrimary = ids.find(id => id === state.rule!.primary);
  const hasPrimary = localPrimary !== undefined;
  const directory = memberDirectory(paths, localPrimary ?? ids[0]!);
  const oldDataDirectory = memberPaths(directory).dataDirectory;
  const isOnOneDisk = (await stat(oldDataDirectory)).dev === (await stat(directory)).dev;
  const links = hasPrimary && isOnOneDisk && listFallbackCandidates(state).length > 0;
  const row = getFirstRow(await queryRows<'bytes' | 'format'>(primary, FORMAT_SQL));
  const copiedBytes = Number(row.bytes) * (ids.length - Number(links)) + (await measureLinkedWal(paths));
  await requireDiskSpace(directory, ids.length, copiedBytes / ids.length);
  const installation = await findInstallationWithTools(paths, state.upgrade);
  await requireAcceptedSettings(installation, state, operatorSettings);
  // pg_upgrade keeps the indexes, but not the versions of the system's collations, so PostgreSQL would never warn.
  const options = { ...installation, operatorSettings, signal, method: 'major-upgrade' } as const;
  warnings.push(...(await requireCompatibleInstallation(primary, options, () => undefined, Error)));
  for (const id of ids) await requireSupportedConfiguration(installation, paths, id);
  if (!hasPrimary) return { installation, conversion: null, warnings };
  warnings.push(...(await describeWalConsumers(state, primary)));

  const { staging } = upgradePaths(directory);
  // pg_upgrade chooses the port, and the agent writes the real settings at the first start.
  const settings = { ...DEFAULT_SETTINGS, operatorSettings, port: 5432 };
  const target = { ...installation, paths: memberPaths(staging), settings, credentials };
  const format = JSON.parse(row.format) as DataDirectoryFormat;
  await removeMemberDirectory(staging);
  await makePrivateDirectory(target.account, staging);
  await initializeUpgradeTarget(target, format);
  await copyConfigurationToTarget(target, oldDataDirectory);
  const old = (await isAccessible(`${inputs.provider.binDirectory}/pg_controldata`))
    ? inputs.provider
    : (await findInstallationWithTools(paths, { to: state.upgrade.from })).provider;
  const conversion = { target, old, oldDataDirectory, installUser: format.installUser, links };
  const check = { port: primary.port, password: credentials.superuser };
  await runPgUpgrade({ ...conversion, check, signal }).catch((error: Error) => {
    if (!/authentication failed|pg_hba\.conf/.test(error.message)) throw error;
    warnings.push(
      `pg_upgrade cannot log in to the running primary as ${format.installUser}, so its own checks run only when clients already wait.`,
    );
  });
  const differences = await rehearseUpgrade(primary, { ...conversion, signal }, format);
  warnings.push(...(await recordDifferences(differences, join(paths.log, 'upgrade-differences.txt'))));
  return { installation, conversion, warnings };
}

/** Writes every difference to `file`, and returns a summary. */
async function recordDifferences(differences: readonly CopyDifference[], file: string): Promise<readonly string[]> {
  await rm(file, { force: true });
  if (differences.length === 0) return [];
  const lines = differences.flatMap(({ change, objects }) => objects.map(object => `${object}: ${change}\n`));
  await writeFile(file, lines.join(''), { mode: 0o600 });
  return [
    `Warning: some objects differ after the upgrade (${lines.length} in all). ${file} on the primary's machine lists each of them.`,
    ...differences
      .slice(0, MAX_PRINTED_DIFFERENCES)
      .map(({ change, objects }) => `Differs after the upgrade: ${formatNameList(objects)}: ${change}.`),
  ];
}

/** Throws unless the member's data directory can be set aside. Returns warnings. */
async function checkDirectory(directory: string): Promise<readonly string[]> {
  const { previous } = upgradePaths(directory);
  if (await isAccessible(previous)) throw new Error(`${previous} is left from an earlier upgrade. Move it away`);
  const { dataDirectory: data } = memberPaths(directory);
  for (const [path, parent] of [
    [data, directory],
    [`${data}/pg_wal`, data],
  ] as const)
    if ((await lstat(path)).dev !== (await stat(parent)).dev)
      throw new Error(`move the data off the mount point ${path}, and unmount it`);
  return (await lstat(data)).isSymbolicLink()
    ? [`${data} is a link, which stays with the old data. The new data is copied to the disk of ${directory}.`]
    : [];
}

/** Throws PostgreSQL's message if these programs would not start with the cluster's settings. */
export async function requireAcceptedSettings(
  { provider, account }: PostgresInstallation,
  { postgres }: ClusterState,
  operatorSettings: PostgresSettings,
): Promise<void> {
  const settings = { ...operatorSettings, ...withoutResets(postgres?.values ?? {}) };
  const rejection = await validateSettings(provider, account, settings);
  if (rejection !== null) throw new Error(`PostgreSQL ${provider.version.major} rejects the settings: ${rejection}`);
}

/** A rehearsal cannot try these: they lie outside the data directory, or have positions that move until the pause. */
const LEFT_BEHIND_SQL = `SELECT advice || ': ' || string_agg(name, ', ') AS blocker FROM (
    SELECT 'let the consumers of these logical slots finish, and drop the slots', slot_name
      FROM pg_replication_slots WHERE slot_type = 'logical'
    UNION SELECT 'drop these subscriptions, and create them again afterwards', subname FROM pg_subscription
    UNION SELECT 'stop the users of these replication origins, note pg_replication_origin_status, drop the origins, and create and advance them again afterwards', roname
      FROM pg_replication_origin WHERE roname !~ '^pg_'
    UNION SELECT 'move the data out of these tablespaces, and drop them', spcname
      FROM pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global')
  ) AS found (advice, name) GROUP BY advice`;

/** Throws an error that names the parts of the running cluster that the upgraded one would lack. */
export async function requireNothingLeftBehind(primary: Endpoint): Promise<void> {
  const rows = await queryRows(primary, LEFT_BEHIND_SQL);
  if (rows.length > 0) throw new Error(rows.map(({ blocker }) => blocker).join('; '));
}

/** Runs one statement, and returns its rows. */
export async function queryRows<NotNull extends string = never>(
  endpoint: Endpoint,
  sql: string,
): Promise<readonly QueryRow<NotNull>[]> {
  return (await queryOnce<NotNull>(endpoint, { timeoutMs: QUERY_TIMEOUT_MS }, sql))[0] ?? [];
}
