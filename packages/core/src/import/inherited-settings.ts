// Selects the settings that a cluster inherits from the server that it copies (the "source").

import { RESULT_SETTINGS } from '../cluster/cluster-settings.ts';
import { type PostgresSettings } from '../cluster/postgres-settings.ts';
import type { ServerContents, ServerWideSettings } from './server-contents.ts';

const PRELOAD_SETTINGS = ['shared_preload_libraries', 'session_preload_libraries', 'local_preload_libraries'];

/** The settings that say where PostgreSQL looks for extensions. */
export const EXTENSION_PATH_SETTINGS: readonly string[] = ['dynamic_library_path', 'extension_control_path'];

/** Limits without which work that succeeds on the source would fail. */
const LIMIT_SETTINGS = [
  'max_active_replication_origins',
  'max_locks_per_transaction',
  'max_logical_replication_workers',
  'max_pred_locks_per_transaction',
  'max_prepared_transactions',
  'max_worker_processes',
  // PostgreSQL does not start if this is below two WAL segments, as its default is with segments of 64 MB.
  'min_wal_size',
];

/**
 * The settings that choose how data and WAL are compressed. A PostgreSQL build without the matching compression library
 * cannot read such data or WAL, even if its version is the same.
 */
export const COMPRESSION_SETTINGS: readonly string[] = ['default_toast_compression', 'wal_compression'];

/** Returns true if a copy gets the source's value. Names with a dot belong to extensions and applications. */
export function isInheritedSetting(name: string): boolean {
  return (
    name.includes('.') ||
    [RESULT_SETTINGS, PRELOAD_SETTINGS, EXTENSION_PATH_SETTINGS, LIMIT_SETTINGS].some(list => list.includes(name))
  );
}

function selectSettings(
  settings: ServerWideSettings,
  isSelected: (name: string, source: ServerWideSettings[string]['source']) => boolean,
): PostgresSettings {
  const selected = Object.entries(settings).filter(([name, { source }]) => isSelected(name, source));
  return Object.fromEntries(selected.map(([name, { value }]) => [name, value]));
}

/** Returns the source's settings that a server needs in order to give the same results, except for default values. */
export function selectInheritedSettings(settings: ServerWideSettings): PostgresSettings {
  return selectSettings(settings, (name, source) => isInheritedSetting(name) && source === 'configured');
}

/** Libraries whose workers in a copy would take changes from a publisher that are meant for the source. */
export const SUBSCRIBER_LIBRARIES: RegExp = /\b(pglogical|spock)\b/;

/**
 * Returns the settings of a copy, which must not interfere with the source. `SUBSCRIBER_LIBRARIES` are not preloaded.
 * pg_cron may start no job, because the source still runs the same jobs, and each job names the source's port
 * (cron.job.nodeport).
 */
export function selectSettingsOfCopy(settings: ServerWideSettings): PostgresSettings {
  const inherited = selectInheritedSettings(settings);
  const libraries = inherited['shared_preload_libraries']?.split(',').filter(name => !SUBSCRIBER_LIBRARIES.test(name));
  return {
    ...inherited,
    ...(libraries && { shared_preload_libraries: libraries.join() }),
    ...(preloadsPgCron(settings['shared_preload_libraries']?.value) && { 'cron.max_running_jobs': '0' }),
  };
}

/** Takes a value of shared_preload_libraries. */
export function preloadsPgCron(libraries = ''): boolean {
  return /\bpg_cron\b/.test(libraries);
}

/**
 * Lists the server-wide, role and database settings that the installation must accept. `operatorSettings` replace the
 * source's server-wide values, except for compression, which describes data that already exists.
 */
export function listRequiredSettings(
  { settings, scopedSettings }: Pick<ServerContents, 'settings' | 'scopedSettings'>,
  operatorSettings: PostgresSettings,
): ServerContents['scopedSettings'] {
  const inherited = Object.entries(selectInheritedSettings(settings)).filter(([name]) => !(name in operatorSettings));
  const compression = Object.entries(selectSettings(settings, name => COMPRESSION_SETTINGS.includes(name)));
  return [
    ...[...inherited, ...compression].map(([name, value]) => ({ name, value })),
    ...scopedSettings.filter(({ name }) => isInheritedSetting(name) || COMPRESSION_SETTINGS.includes(name)),
  ];
}

/** Lists the libraries that these settings preload, in the form that LOAD accepts. */
export function listPreloadedLibraries(settings: ServerContents['scopedSettings']): readonly string[] {
  return settings
    .filter(({ name }) => PRELOAD_SETTINGS.includes(name))
    .flatMap(({ name, value }) =>
      value
        .split(',')
        .map(library => library.trim().replace(/^"(.*)"$/, '$1'))
        .filter(library => library !== '')
        .map(library =>
          name === 'local_preload_libraries' && !library.includes('/') ? `$libdir/plugins/${library}` : library,
        ),
    );
}
