// Computes the settings that PostgreSQL needs in order to recover a given data directory, such as limits at least as
// high as those of the primary that wrote its WAL.

import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { HOT_STANDBY_SETTINGS } from '@understudy/core/cluster';
import type { Connection } from '../client/connection.ts';
import { readControlFile } from '../formats/control-file.ts';
import { dataDirectoryArgs } from '../formats/layout.ts';
import { toServerVersionNum } from '../install/provider.ts';
import { runCommand } from '../os/command.ts';
import { HOT_STANDBY_DEFAULTS } from './settings.ts';
import type { ServerSpec } from './spec.ts';

const TIMEOUT_MS = 10_000;
/** Earlier versions neither have nor need allow_in_place_tablespaces. */
const MIN_IN_PLACE_TABLESPACES_VERSION = 140_005;

/**
 * Returns command-line arguments that raise a replica's limits to its primary's values where its files set lower ones
 * (CheckRequiredParameterValues in xlogrecovery.c). Arguments override every file. The configured values are read with
 * `postgres -C`.
 */
export async function computeStandbyLimitArgs(spec: ServerSpec): Promise<readonly string[]> {
  const { requiredStandbySettings } = await readControlFile(spec.paths.dataDirectory);
  if (requiredStandbySettings === null || (await areDefaultsSufficient(spec, requiredStandbySettings))) return [];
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
 * restored or copied from another server may contain in-place tablespaces, which recovery accepts only if they are
 * allowed (CheckTablespaceDirectory in xlogrecovery.c). It may also contain more prepared transactions than
 * max_prepared_transactions permits.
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

/** The max_prepared_transactions to use for a recovery when it is unknown how many the WAL contains. */
const RECOVERY_PREPARED_TRANSACTIONS = 1000;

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
    // By default, recovery starts by calling fsync on every file in the data directory, and even an empty cluster has
    // about a thousand.
    ...(process.platform === 'linux' ? ['recovery_init_sync_method=syncfs'] : []),
    `max_prepared_transactions=${Math.max(RECOVERY_PREPARED_TRANSACTIONS, requiredStandbySettings?.['max_prepared_transactions'] ?? 0)}`,
  ];
}

/**
 * True if only Understudy's defaults and the operator's settings define these limits, and they are high enough. This
 * avoids starting five `postgres -C` processes in the middle of a failover.
 */
async function areDefaultsSufficient(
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
  const { exitCode, stdout } = await runCommand(account, provider.postgres, [...dataDirectoryArgs(paths), '-C', name], {
    timeoutMs: TIMEOUT_MS,
  });
  return exitCode === 0 && stdout.trim() !== '' ? Number(stdout.trim()) : null;
}

const RUNNING_SETTINGS_SQL = `SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN (${HOT_STANDBY_SETTINGS.map(name => `'${name}'`).join(', ')}) ORDER BY name`;

/**
 * Describes the settings that are lower on this replica than on its primary, which makes PostgreSQL pause replay. If
 * replay is paused and the list is empty, a user paused it.
 */
export async function findSettingsBelowPrimary(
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
