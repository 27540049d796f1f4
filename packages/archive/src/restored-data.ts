// Prepares restored data for its purpose, and verifies it before any server starts on it.

import { join } from 'node:path';
import {
  type ClusterConfiguration,
  chooseConfiguration,
  planRestoredSettings,
  type RecoveryPlan,
  type RecoveryTarget,
  type RestoredPostgresSettings,
  type ServerConfiguration,
} from '@understudy/core/archive';
import {
  findAlterSystemChanges,
  formatErrorWithDetail,
  PostgresError,
  pick,
  type SettingChanges,
  UnderstudyError,
} from '@understudy/core/cluster';
import { readIfExists, writeFileAtomically } from '@understudy/os';
import {
  computeRecoverySettings,
  copySettingsFiles,
  findConfigFileError,
  findOriginalRules,
  parseAccessRules,
  parseAutoConf,
  readServerConfiguration,
  type ServerSpec,
  withAutoConfChanges,
  writeUserConfigFiles,
} from '@understudy/postgres/config';
import { writeIsolatedServerSettings } from '@understudy/postgres/datadir';
import { runSingleUser } from '@understudy/postgres/instance';
import type { Archive } from './archive.ts';
import { ArchiveError, isObjectError } from './storage/storage.ts';

/** The purpose of restored data. */
export type RestorePurpose =
  /** The data replaces that of the original cluster, and gets the configuration in its primary's data directory. */
  | { readonly kind: 'in-place'; readonly originalDirectory: string }
  /** The data becomes a cluster that runs beside the original, and must do nothing by itself. */
  | { readonly kind: 'fork' }
  /** The data becomes another cluster, and the original may or may not exist. */
  | { readonly kind: 'new-cluster' };

const AUTO_CONF = 'postgresql.auto.conf';
const DEFAULTS_FILE = 'understudy-defaults.conf';

/**
 * The settings that are put into postgresql.auto.conf, which overrides every other file and is cloned to replicas. An
 * inherited archive_command would write a foreign timeline into the original's repository. Schedulers such as those of
 * pg_cron and TimescaleDB are background workers, so without worker slots none of them starts, whatever its name is.
 */
const OVERRIDES: Readonly<Record<'new-cluster' | 'fork', Readonly<Record<string, string>>>> = {
  'new-cluster': { archive_mode: 'off' },
  fork: { archive_mode: 'off', max_worker_processes: '0' },
};

/** Tells the user what is turned off in the restored data. */
export const TURNED_OFF_NOTES: Readonly<Record<RestorePurpose['kind'], string>> = {
  'in-place':
    'subscriptions are off in the restored data, and detached from their slots, which remain on the publishers',
  'new-cluster':
    'subscriptions, pg_cron jobs and archive_command (archive_mode) are off in this copy, so that it does not affect the original',
  fork: 'schedulers such as pg_cron, all other background workers (max_worker_processes), subscriptions and archiving are off in this fork',
};

/** The configuration that a new cluster takes over from an archive. */
export interface RestoredConfiguration extends Omit<RestoredPostgresSettings, 'values'> {
  readonly accessRules: string | null;
  readonly postgres: SettingChanges;
  /** Null if the archive has no record of the moment. The other fields are then from the base backup's files. */
  readonly record: ConfigurationRecord | null;
  /** Set if PostgreSQL has rejected the record's files, so that those of the base backup are used. */
  readonly fileError: string | null;
}

export interface ConfigurationRecord extends ClusterConfiguration {
  /** True if the archive has lost a record that may have replaced this one. */
  readonly mayBeOutdated: boolean;
}

/**
 * Returns the record that the restore needs, or null if the archive has none that old. A restore in place keeps the
 * present configuration, so it needs the newest record, and only if the original's files are lost. Throws
 * `ArchiveError`.
 */
export async function readConfigurationRecord(
  archive: Archive,
  target: RecoveryTarget,
  plan: RecoveryPlan,
  purpose: RestorePurpose | undefined,
): Promise<ConfigurationRecord | null> {
  const isInPlace = purpose?.kind === 'in-place';
  if (isInPlace && (await readIfExists(join(purpose.originalDirectory, 'pg_hba.conf'))) !== '') return null;
  const moment: RecoveryTarget = isInPlace ? { kind: 'newest' } : target;
  const newestSequence = (await archive.readPosition())?.configuration;
  const chosen = chooseConfiguration(await archive.listConfigurations(), newestSequence, moment, plan);
  if (chosen === null) return null;
  const configuration = await archive.readConfiguration(chosen.object).catch((error: unknown) => {
    if (!isObjectError(error)) throw error;
    // Earlier rules may admit clients that the cluster had locked out, so only the operator can choose them.
    const advice = 'It has the access rules of that moment. To restore with the ones before it, remove that object';
    throw new ArchiveError(error.code, `${error.message}. ${advice}`, { cause: error });
  });
  return { ...configuration, mayBeOutdated: chosen.mayBeOutdated };
}

/**
 * Writes the configuration with which the unpacked base backup in `directory` is recovered and then started. Returns
 * null for a restore in place, which keeps the present configuration. Throws `bad-access-rules`.
 */
export async function configureRestoredData(
  spec: ServerSpec,
  directory: string,
  purpose: RestorePurpose,
  record: ConfigurationRecord | null,
): Promise<RestoredConfiguration | null> {
  const read = (name: string): Promise<string> => readIfExists(join(directory, name));
  const write = (name: string, text: string): Promise<void> =>
    writeFileAtomically(spec.account, join(directory, name), text);
  if (purpose.kind === 'in-place') {
    if (record?.server) await writeUserConfigFiles(spec, directory, record.server.files);
    await copySettingsFiles(spec.account, purpose.originalDirectory, directory);
    await writeIsolatedServerSettings(spec, directory);
    const defaults = await readIfExists(join(purpose.originalDirectory, DEFAULTS_FILE));
    if (defaults !== '') await write(DEFAULTS_FILE, defaults);
    return null;
  }
  const accessRules = record ? record.accessRules : findOriginalRules(await read('pg_hba.conf'));
  if (accessRules !== null) parseAccessRules(accessRules);
  const shared = record?.postgres ?? findAlterSystemChanges({}, parseAutoConf(await read(AUTO_CONF)));
  const ofBackup = await readServerConfiguration(directory, shared);
  const overrides = OVERRIDES[purpose.kind];
  const install = async ({ postgres, files }: ServerConfiguration): Promise<RestoredPostgresSettings> => {
    await writeUserConfigFiles(spec, directory, { ...ofBackup.files, ...files });
    await writeIsolatedServerSettings(spec, directory);
    // These files have overridden `postgres:`, but would not override a shared setting.
    const overridden = parseAutoConf(`${await read('user.conf')}\n${await read(AUTO_CONF)}`);
    const machine = omit(postgres, overridden);
    const planned = planRestoredSettings({ shared, machine }, spec.settings.operatorSettings);
    await write(AUTO_CONF, withAutoConfChanges(await read(AUTO_CONF), { ...planned.values, ...overrides }));
    return { ...planned, values: omit(planned.values, overrides) };
  };
  let settings = await install(record?.server ?? ofBackup);
  // The archiver records an edit whether or not the server has accepted it.
  const fileError = record?.server ? await findConfigFileError(spec, directory) : null;
  if (fileError !== null)
    settings = await install({
      ...record!.server!,
      files: pick(record!.server!.files, 'pg_hba.conf', 'pg_ident.conf'),
    });
  const { values: postgres, ...names } = settings;
  return { ...names, accessRules, postgres, record, fileError };
}

const omit = <Value>(values: Readonly<Record<string, Value>>, other: object): Record<string, Value> =>
  Object.fromEntries(Object.entries(values).filter(([name]) => !Object.hasOwn(other, name)));

/**
 * Runs SQL on recovered data while no server runs on it, and returns the values of the result rows. `database` is null
 * for any database. Throws `initdb-failed`.
 */
export async function queryRestoredData(
  spec: ServerSpec,
  directory: string,
  { database, statements, signal }: { database: string | null; statements: readonly string[]; signal?: AbortSignal },
): Promise<readonly string[]> {
  const { values } = await runSingleUser({
    account: spec.account,
    provider: spec.provider,
    directory,
    statements,
    settings: [
      ...(await computeRecoverySettings(spec, directory)),
      // These override what ALTER DATABASE has set, which says nothing about the data.
      'session_preload_libraries=',
      'local_preload_libraries=',
    ],
    ...(database !== null && { databases: [database] }),
    signal,
  });
  return values;
}

/**
 * A pg_cron job names the host and port on which it runs, so a copy would run its jobs in the original. The table's
 * trigger is skipped, because it fails unless pg_cron is preloaded.
 */
const DEACTIVATE_CRON_JOBS = [
  'SET session_replication_role = replica',
  "DO $$ BEGIN IF EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron') THEN UPDATE cron.job SET active = false WHERE active; END IF; END $$",
];

/** A datconnlimit of -2 marks a database whose DROP DATABASE has begun (DATCONNLIMIT_INVALID_DB in pg_database.h). */
const LIST_DATABASES = `SELECT (datconnlimit = -2) || ' ' || encode(convert_to(datname, 'SQL_ASCII'), 'hex') AS entry
  FROM pg_database WHERE datallowconn OR datconnlimit = -2 ORDER BY datname`;

/**
 * Connects to every database that allows connections, and deactivates pg_cron's jobs unless the restore is in place.
 * Returns the names of the invalid databases: their DROP DATABASE was running or had been interrupted at the recovery
 * target. Throws `restore-unverified`.
 */
export async function openEveryDatabase(
  spec: ServerSpec,
  directory: string,
  purpose: RestorePurpose,
  signal: AbortSignal | undefined,
): Promise<readonly string[]> {
  const query = (database: string | null, statements: readonly string[]): Promise<readonly string[]> =>
    queryRestoredData(spec, directory, { database, statements, ...(signal && { signal }) });
  const statements = purpose.kind === 'in-place' ? [] : DEACTIVATE_CRON_JOBS;
  const invalidDatabases: string[] = [];
  for (const entry of await query(null, [LIST_DATABASES])) {
    const [isInvalid, hexName = ''] = entry.split(' ');
    const database = Buffer.from(hexName, 'hex').toString();
    if (isInvalid === 'true') invalidDatabases.push(database);
    // Node.js cannot put a name on a command line unless the name is valid UTF-8.
    else if (Buffer.from(database).toString('hex') === hexName)
      await query(database, statements).catch((error: unknown) => {
        if (!(error instanceof PostgresError) || signal?.aborted) throw error;
        const why = formatErrorWithDetail({ message: 'PostgreSQL failed', detail: error.detail });
        throw new UnderstudyError('restore-unverified', { database, why }, { cause: error });
      });
  }
  return invalidDatabases;
}
