// Computes the settings that PostgreSQL needs in order to recover a given data directory. For example, limits such as
// max_connections must be at least as high as on the primary that wrote the WAL.

import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { HOT_STANDBY_SETTINGS } from '@understudy/core/cluster';
import type { Connection } from '../client/connection.ts';
import { readControlFile } from '../formats/control-file.ts';
import { dataDirectoryAndConfigArgs } from '../formats/layout.ts';
import { toServerVersionNum } from '../install/provider.ts';
import { runCommand } from '../os/command.ts';
import { HOT_STANDBY_DEFAULTS } from './settings.ts';
import type { ServerSpec } from './spec.ts';

const TIMEOUT_MS = 10_000;
/** PostgreSQL versions before 14.5 neither have nor need allow_in_place_tablespaces. */
const MIN_IN_PLACE_TABLESPACES_VERSION = 140_005;

/**
 * Returns a command-line argument for each hot standby limit, such as max_connections, that is configured lower on this
 * replica than on the primary (CheckRequiredParameterValues in xlogrecovery.c). The argument sets the primary's value,
 * and overrides every configuration file. The configured values are read with `postgres -C`.
 */
export async function computeHotStandbyLimitArgs(spec: ServerSpec): Promise<readonly string[]> {
  const { requiredStandbySettings } = await readControlFile(spec.paths.dataDirectory);
  if (requiredStandbySettings === null || (await areLimitsKnownToSuffice(spec, requiredStandbySettings))) return [];
  const args = await Promise.all(
    HOT_STANDBY_SETTINGS.map(async name => {
      const needed = requiredStandbySettings[name] ?? 0;
      const configured = await readConfiguredValue(spec, name);
      return configured !== null && configured < needed ? ['-c', `${name}=${needed}`] : [];
    }),
  );
  return args.flat();
}

/**
 * Returns the command-line arguments that PostgreSQL needs in order to start on this data directory. A directory
 * restored or copied from another server may contain:
 *
 * - In-place tablespaces, which recovery rejects without allow_in_place_tablespaces (CheckTablespaceDirectory in
 *   xlogrecovery.c).
 * - More prepared transactions than max_prepared_transactions permits.
 */
export async function computeRequiredStartupArgs(spec: ServerSpec): Promise<readonly string[]> {
  const { dataDirectory } = spec.paths;
  const tablespaces = await readdir(join(dataDirectory, 'pg_tblspc'), { withFileTypes: true });
  const preparedCount = (await readdir(join(dataDirectory, 'pg_twophase'))).length;
  const configuredMax = preparedCount === 0 ? null : await readConfiguredValue(spec, 'max_prepared_transactions');
  return [
    ...(tablespaces.some(entry => entry.isDirectory()) ? ['-c', 'allow_in_place_tablespaces=on'] : []),
    ...(configuredMax !== null && configuredMax < preparedCount
      ? ['-c', `max_prepared_transactions=${preparedCount}`]
      : []),
  ];
}

/**
 * A recovery runs with max_prepared_transactions at least this high, because the number of prepared transactions in the
 * WAL is unknown.
 */
const MIN_PREPARED_TRANSACTIONS_FOR_RECOVERY = 1000;

/**
 * Returns `name=value` settings that let a recovery succeed with any in-place tablespaces and prepared transactions
 * that the WAL may contain.
 */
export async function computeRecoverySettings(
  { provider }: Pick<ServerSpec, 'provider'>,
  dataDirectory: string,
): Promise<readonly string[]> {
  const { requiredStandbySettings } = await readControlFile(dataDirectory);
  return [
    ...(toServerVersionNum(provider.version) >= MIN_IN_PLACE_TABLESPACES_VERSION
      ? ['allow_in_place_tablespaces=on']
      : []),
    // Use syncfs, because by default recovery first calls fsync on every file in the data directory. Even an empty
    // cluster has about a thousand files.
    ...(process.platform === 'linux' ? ['recovery_init_sync_method=syncfs'] : []),
    `max_prepared_transactions=${Math.max(MIN_PREPARED_TRANSACTIONS_FOR_RECOVERY, requiredStandbySettings?.['max_prepared_transactions'] ?? 0)}`,
  ];
}

/**
 * Returns true if the hot standby limits are known to be high enough without running `postgres -C`, which would start
 * five processes in the middle of a failover. The limits are known only if they all come from Understudy's defaults or
 * the operator's settings.
 */
async function areLimitsKnownToSuffice(
  { paths, settings }: ServerSpec,
  requiredSettings: Readonly<Record<string, number>>,
): Promise<boolean> {
  if (settings.adopted !== null) return false;
  const files = ['user.conf', 'postgresql.auto.conf'].map(name =>
    readFile(join(paths.dataDirectory, name), 'utf8').catch(() => ''),
  );
  const texts = (await Promise.all(files)).join('\n');
  return HOT_STANDBY_SETTINGS.every(
    name =>
      !new RegExp(`${name}|include`, 'i').test(texts) &&
      (requiredSettings[name] ?? 0) <= Number(settings.operatorSettings[name] ?? HOT_STANDBY_DEFAULTS[name]),
  );
}

async function readConfiguredValue({ account, paths, provider }: ServerSpec, name: string): Promise<number | null> {
  const { exitCode, stdout } = await runCommand(
    account,
    provider.postgres,
    [...dataDirectoryAndConfigArgs(paths), '-C', name],
    {
      timeoutMs: TIMEOUT_MS,
    },
  );
  return exitCode === 0 && stdout.trim() !== '' ? Number(stdout.trim()) : null;
}

const RUNNING_SETTINGS_SQL = `SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN (${HOT_STANDBY_SETTINGS.map(name => `'${name}'`).join(', ')}) ORDER BY name`;

/**
 * Describes each hot standby limit that is lower on this replica than on its primary. PostgreSQL pauses replay if any
 * limit is too low. So if replay is paused and the returned list is empty, a user has paused the replay.
 */
export async function findSettingsLowerThanOnPrimary(
  connection: Connection,
  dataDirectory: string,
): Promise<readonly string[]> {
  const [rows = []] = await connection.query(RUNNING_SETTINGS_SQL);
  const { requiredStandbySettings } = await readControlFile(dataDirectory);
  return rows.flatMap(({ name, setting }) => {
    const needed = requiredStandbySettings?.[name ?? ''] ?? 0;
    return Number(setting) < needed ? [`${name} is ${setting}, the primary has ${needed}`] : [];
  });
}
