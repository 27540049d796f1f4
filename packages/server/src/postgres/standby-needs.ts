import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { HOT_STANDBY_SETTINGS } from '@understudy/core/cluster';
import { runCommand } from './command.ts';
import type { Connection } from './connection.ts';
import { readControlFile } from './control-file.ts';
import { dataArguments } from './layout.ts';
import { versionNumber } from './provider.ts';
import type { ServerSpec } from './replication.ts';
import { HOT_STANDBY_DEFAULTS } from './settings.ts';

const TIMEOUT_MS = 10_000;
/** Earlier ones do not know the setting, nor look for it. */
const FIRST_WITH_TABLESPACES_INSIDE = 140_005;

/**
 * Settings that a replica must be started with because its files say less than its primary had, whoever changed what there (CheckRequiredParameterValues in xlogrecovery.c): as arguments,
 * which go before every file. PostgreSQL itself is asked what the files say.
 */
export async function argumentsForStandby(spec: ServerSpec): Promise<readonly string[]> {
  const { needs } = await readControlFile(spec.paths.dataDirectory);
  if (needs === null || (await isAsSetByUs(spec, needs))) return [];
  const wanted = await Promise.all(
    HOT_STANDBY_SETTINGS.map(async name => {
      const needed = needs[name] ?? 0;
      const configured = await configuredValue(spec, name);
      return configured !== null && configured < needed ? ['-c', `${name}=${needed}`] : [];
    }),
  );
  return wanted.flat();
}

/**
 * Settings that a server must be started with because of what lies in its data, as arguments: a copy keeps tablespaces in its data directory, of which a recovery takes no notice only if it is told so
 * (CheckTablespaceDirectory in xlogrecovery.c), and the prepared transactions of the original.
 */
export async function argumentsForData(spec: ServerSpec): Promise<readonly string[]> {
  const { dataDirectory } = spec.paths;
  const tablespaces = await readdir(join(dataDirectory, 'pg_tblspc'), { withFileTypes: true });
  const prepared = (await readdir(join(dataDirectory, 'pg_twophase'))).length;
  const allowed = prepared === 0 ? null : await configuredValue(spec, 'max_prepared_transactions');
  return [
    ...(tablespaces.some(entry => entry.isDirectory()) ? ['-c', 'allow_in_place_tablespaces=on'] : []),
    ...(allowed !== null && allowed < prepared ? ['-c', `max_prepared_transactions=${prepared}`] : []),
  ];
}

/** Prepared transactions that a recovery has room for, where nobody knows how many there were. */
const PREPARED_MAX = 1000;

/** What a recovery in single-user mode is told for the same reasons, before it is known what the WAL has. */
export async function settingsForRecovery({ provider }: Pick<ServerSpec, 'provider'>, dataDirectory: string): Promise<readonly string[]> {
  const { needs } = await readControlFile(dataDirectory);
  return [
    ...(versionNumber(provider.version) >= FIRST_WITH_TABLESPACES_INSIDE ? ['allow_in_place_tablespaces=on'] : []),
    // Before it begins, a recovery syncs each of a thousand files by itself.
    ...(process.platform === 'linux' ? ['recovery_init_sync_method=syncfs'] : []),
    `max_prepared_transactions=${Math.max(PREPARED_MAX, needs?.['max_prepared_transactions'] ?? 0)}`,
  ];
}

/** Nothing but our own defaults and the operator's settings says anything of these, and that is enough: then five processes need not be started to ask, in the middle of a failover. */
async function isAsSetByUs({ paths, settings }: ServerSpec, needs: Readonly<Record<string, number>>): Promise<boolean> {
  if (settings.adopted !== null) return false;
  const files = ['user.conf', 'postgresql.auto.conf'].map(name => readFile(join(paths.dataDirectory, name), 'utf8').catch(() => ''));
  const texts = (await Promise.all(files)).join('\n');
  return HOT_STANDBY_SETTINGS.every(
    name =>
      !new RegExp(`${name}|include`, 'i').test(texts) &&
      (needs[name] ?? 0) <= Number(settings.operator[name] ?? HOT_STANDBY_DEFAULTS[name]),
  );
}

async function configuredValue({ account, paths, provider }: ServerSpec, name: string): Promise<number | null> {
  const { exitCode, stdout } = await runCommand(account, provider.postgres, [...dataArguments(paths), '-C', name], {
    timeoutMs: TIMEOUT_MS,
  });
  return exitCode === 0 && stdout.trim() !== '' ? Number(stdout.trim()) : null;
}

const RUNNING = `SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN (${HOT_STANDBY_SETTINGS.map(name => `'${name}'`).join(', ')}) ORDER BY name`;

/** Why a replica whose replay is paused has paused it by itself: which settings it has too little of; none: somebody did it. */
export async function lackingSettings(connection: Connection, dataDirectory: string): Promise<readonly string[]> {
  const [rows = []] = await connection.query(RUNNING);
  const { needs } = await readControlFile(dataDirectory);
  return rows.flatMap(({ name, setting }) => {
    const needed = needs?.[name ?? ''] ?? 0;
    return Number(setting) < needed ? [`${name} is ${setting}, the primary has ${needed}`] : [];
  });
}
