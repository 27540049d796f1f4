// Prepares restored data for its purpose, and verifies it before any server starts on it.

import { join } from 'node:path';
import { formatErrorWithDetail, PostgresError, UnderstudyError } from '@understudy/core/cluster';
import { readIfExists, writeFileAtomically } from '@understudy/os';
import {
  computeRecoverySettings,
  copySettingsFiles,
  parseAutoConf,
  readMemberConfiguration,
  removeSettingLines,
  renderDefaultsConf,
  type ServerSpec,
  withAutoConfChanges,
  withoutAccessBlock,
} from '@understudy/postgres/config';
import { writeIsolatedServerSettings } from '@understudy/postgres/datadir';
import { findUnsupportedSettings } from '@understudy/postgres/external';
import { runSingleUser } from '@understudy/postgres/instance';

/**
 * The purpose of restored data. `originalDirectory` is the data directory of the original cluster's primary. Its
 * current configuration replaces that of the base backup, which may be old or come from a replica.
 */
export type RestorePurpose =
  /** The data replaces that of the original cluster. */
  | { readonly kind: 'in-place'; readonly originalDirectory: string }
  /** The data becomes a cluster that runs beside the original, and must do nothing by itself. */
  | { readonly kind: 'fork'; readonly originalDirectory: string }
  /** The data becomes another cluster, and the original may or may not exist. */
  | { readonly kind: 'new-cluster' };

const DEFAULTS_FILE = 'understudy-defaults.conf';

/**
 * The settings that are put into postgresql.auto.conf, which overrides every other file and is cloned to replicas. An
 * inherited archive_command would write a foreign timeline into the original's repository. Schedulers such as those of
 * pg_cron and TimescaleDB are background workers, so without worker slots none of them starts, whatever its name is.
 */
const OVERRIDES: Readonly<Record<RestorePurpose['kind'], Readonly<Record<string, string>>>> = {
  'in-place': {},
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

/** Writes the configuration with which the data in `directory` is recovered and then started. */
export async function configureRestoredData(
  spec: ServerSpec,
  directory: string,
  purpose: RestorePurpose,
): Promise<void> {
  const write = (name: string, text: string): Promise<void> =>
    writeFileAtomically(spec.account, join(directory, name), text);
  const original = purpose.kind === 'new-cluster' ? null : purpose.originalDirectory;
  if (original !== null) await copySettingsFiles(spec.account, original, directory);
  await writeIsolatedServerSettings(spec, directory);
  const originalDefaults = original === null ? '' : await readIfExists(join(original, DEFAULTS_FILE));
  if (purpose.kind === 'in-place') return await write(DEFAULTS_FILE, originalDefaults);
  if (purpose.kind === 'fork') {
    // The access rules are in the original's cluster state, and the fork's router would not know them.
    const hba = await readIfExists(join(directory, 'pg_hba.conf'));
    if (hba !== withoutAccessBlock(hba)) await write('pg_hba.conf', withoutAccessBlock(hba));
    // The fork's agents rewrite the defaults file from the fork's own configuration, so the original's `postgres:`
    // settings go into user.conf.
    const builtIn = new Set(renderDefaultsConf({ ...spec.settings, operatorSettings: {} }).split('\n'));
    // A fork has none of the original's slots, and its limit for them follows its own disk.
    const inherited = originalDefaults
      .split('\n')
      .filter(line => !builtIn.has(line) && !line.startsWith('max_slot_wal_keep_size'));
    const userConf = await readIfExists(join(directory, 'user.conf'));
    await write(
      'user.conf',
      ['# Settings of the cluster that this one is a fork of.', ...inherited, userConf].join('\n'),
    );
  }
  const overrides = OVERRIDES[purpose.kind];
  const autoConf = await readIfExists(join(directory, 'postgresql.auto.conf'));
  const lines = Object.entries(overrides).map(([name, value]) => `${name} = '${value}'\n`);
  await write(
    'postgresql.auto.conf',
    `${removeSettingLines(autoConf, new Set(Object.keys(overrides)))}\n${lines.join('')}`,
  );
}

/**
 * Removes from a fork's files what only the original's major version supports, and returns the reasons as clauses.
 * Within one version nothing is removed, because the data may need a library that is missing here.
 */
export async function removeUnsupportedSettings(
  spec: ServerSpec,
  directory: string,
  purpose: RestorePurpose,
): Promise<readonly string[]> {
  if (purpose.kind !== 'fork') return [];
  const originalMajor = Number(await readIfExists(join(purpose.originalDirectory, 'PG_VERSION')));
  if (!originalMajor || originalMajor === spec.provider.version.major) return [];
  const { dynamic_library_path = '$libdir' } = (await readMemberConfiguration(directory)).settings;
  const reasons = new Set<string>();
  for (const name of ['postgresql.conf', 'user.conf', 'postgresql.auto.conf']) {
    const text = await readIfExists(join(directory, name));
    const settings = parseAutoConf(removeSettingLines(text, new Set(['include', 'include_if_exists', 'include_dir'])));
    const unsupported = await findUnsupportedSettings(spec, { ...settings, dynamic_library_path });
    const changes = Object.fromEntries(unsupported.map(each => [each.name, each.replacement]));
    await writeFileAtomically(spec.account, join(directory, name), withAutoConfChanges(text, changes));
    for (const { reason } of unsupported) reasons.add(reason);
  }
  return [...reasons];
}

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
