// Computes the settings that PostgreSQL needs in order to recover a given data directory. For example, limits such as
// max_connections must be at least as high as on the primary that wrote the WAL.

import { join } from 'node:path';
import { HOT_STANDBY_SETTINGS, type PostgresSettings } from '@understudy/core/cluster';
import { runCommand } from '@understudy/os';
import { readdir, readFile } from '@understudy/os/fs';
import type { Connection } from '../client/connection.ts';
import { readControlFile } from '../formats/control-file.ts';
import { toServerVersionNum } from '../install/provider.ts';
import { HOT_STANDBY_DEFAULTS, INHERITED_SETTINGS_FILE } from './settings.ts';
import type { ServerSpec } from './spec.ts';
import { readBuiltInDefault } from './validate.ts';

const TIMEOUT_MS = 10_000;
/** PostgreSQL versions before 14.5 neither have nor need allow_in_place_tablespaces. */
const MIN_IN_PLACE_TABLESPACES_VERSION = 140_005;

/**
 * Returns the command-line arguments that PostgreSQL needs in order to start on this data directory, at most one for
 * each setting. They override every configuration file, so a limit is passed only if its configured value is too low.
 *
 * - A replica needs hot standby limits, such as max_connections, at least as high as its primary's
 *   (CheckRequiredParameterValues in xlogrecovery.c).
 * - Any server needs room for its prepared transactions. After a crash, some of them may be only in the WAL.
 * - Recovery rejects in-place tablespaces without allow_in_place_tablespaces (CheckTablespaceDirectory in
 *   xlogrecovery.c).
 */
export async function computeStartupArgs(spec: ServerSpec, role: 'primary' | 'replica'): Promise<readonly string[]> {
  const { dataDirectory } = spec.paths;
  const { requiredStandbySettings, state } = await readControlFile(dataDirectory);
  const minimums = {
    ...(role === 'replica' && requiredStandbySettings),
    max_prepared_transactions: Math.max(
      (await readdir(join(dataDirectory, 'pg_twophase'))).length,
      role === 'primary' && state === 'shut-down' ? 0 : (requiredStandbySettings?.['max_prepared_transactions'] ?? 0),
    ),
  };
  const limitArgs = await Promise.all(
    Object.entries(minimums).map(async ([name, minimum]) => {
      const configured = minimum === 0 ? null : await readConfiguredLimit(spec, name);
      return configured !== null && configured < minimum ? ['-c', `${name}=${minimum}`] : [];
    }),
  );
  const tablespaces = await readdir(join(dataDirectory, 'pg_tblspc'), { withFileTypes: true });
  return [
    ...limitArgs.flat(),
    ...(tablespaces.some(entry => entry.isDirectory()) ? ['-c', 'allow_in_place_tablespaces=on'] : []),
  ];
}

/**
 * Returns the hot standby limits that a server has if nothing but Understudy's defaults and the operator's settings
 * configure it. Throws `binaries-unusable`.
 */
export async function readDefaultHotStandbyLimits(
  installation: Pick<ServerSpec, 'provider' | 'account'>,
  operatorSettings: PostgresSettings,
): Promise<Readonly<Record<string, number>>> {
  const limits = HOT_STANDBY_SETTINGS.map(
    async name => [name, await readDefaultLimit(installation, operatorSettings, name)] as const,
  );
  return Object.fromEntries(await Promise.all(limits));
}

async function readDefaultLimit(
  { provider, account }: Pick<ServerSpec, 'provider' | 'account'>,
  operatorSettings: PostgresSettings,
  name: string,
): Promise<number> {
  const settings: PostgresSettings = { ...HOT_STANDBY_DEFAULTS, ...operatorSettings };
  return Number(settings[name] ?? (await readBuiltInDefault(provider, account, name)));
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
 * Returns a limit's configured value, or null if the configuration has an error. Runs `postgres -C` only if a file that
 * users edit may set the limit, because a server may be started in the middle of a failover.
 */
async function readConfiguredLimit(spec: ServerSpec, name: string): Promise<number | null> {
  const { account, paths, provider, settings } = spec;
  // understudy-defaults.conf overrides the earlier files.
  const earlierFiles = name in HOT_STANDBY_DEFAULTS ? [] : ['postgresql.conf', INHERITED_SETTINGS_FILE];
  const texts = await Promise.all(
    [...earlierFiles, 'user.conf', 'postgresql.auto.conf'].map(file =>
      readFile(join(paths.dataDirectory, file), 'utf8').catch(() => ''),
    ),
  );
  const maySetLimit = new RegExp(`^\\s*(${name}|include(?!.*'(understudy|user\\.conf)))`, 'im');
  if (!texts.some(text => maySetLimit.test(text))) return await readDefaultLimit(spec, settings.operatorSettings, name);
  const { exitCode, stdout } = await runCommand(account, provider.postgres, ['-D', paths.dataDirectory, '-C', name], {
    timeoutMs: TIMEOUT_MS,
  });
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
