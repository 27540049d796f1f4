// Compares what a running server reports about its settings with what understudy.conf asks for.

import type { Connection, QueryRow } from '../client/connection.ts';
import { queryPrepared } from '../client/prepared.ts';
import { parseAutoConf } from './auto-conf.ts';
import { listUnsafeOptions } from './command-line.ts';
import { readCurrentSettings, SERVER_WIDE_SOURCES_SQL } from './current-settings.ts';
import { managedSettingNames, SAFE_COMMIT_LEVELS } from './settings.ts';
import { readManagedConfig } from './settings-files.ts';
import { SETTINGS_SOURCES_SQL } from './settings-report.ts';
import type { ServerSpec } from './spec.ts';

/** The columns for `listUnsafeSettings`. They are cheap enough for every observation. */
export const DURABILITY_COLUMNS_SQL = `pg_catalog.current_setting('synchronous_commit') AS commit_level,
  pg_catalog.current_setting('fsync') AS fsync, pg_catalog.current_setting('full_page_writes') AS full_page_writes,
  pg_catalog.pg_conf_load_time() AS loaded_at`;

/**
 * Returns the settings with which the server acknowledges WAL that a crash can destroy, apart from
 * synchronous_standby_names. `row` has `DURABILITY_COLUMNS_SQL` and `in_recovery`. Throws connection errors.
 */
export async function listUnsafeSettings(
  connection: Connection,
  row: QueryRow,
  dataDirectory: string,
): Promise<readonly string[]> {
  // A replica asks too, so that the first query on this connection does not delay its promotion.
  const level = await readServerCommitLevel(connection, row, dataDirectory);
  const unsafe = ['fsync', 'full_page_writes'].filter(name => row[name] !== 'on');
  if (row['in_recovery'] === 't') return unsafe.filter(name => name === 'fsync');
  return SAFE_COMMIT_LEVELS.includes(level) ? unsafe : ['synchronous_commit', ...unsafe];
}

/** The agent's fallback logins may not read the files. */
const HIDDEN_LEVEL_SQL = `SELECT 1 FROM pg_catalog.pg_settings WHERE name = 'synchronous_commit'
  AND source NOT IN ${SERVER_WIDE_SOURCES_SQL} AND pg_catalog.current_setting('is_superuser') = 'on'`;
const commitLevels = new WeakMap<Connection, { readonly row: QueryRow; readonly fromFiles: string | undefined }>();

/** A session with a value of its own, as after ALTER ROLE ALL, takes the server's from the files at each reload. */
async function readServerCommitLevel(connection: Connection, row: QueryRow, dataDirectory: string): Promise<string> {
  let known = commitLevels.get(connection);
  const hasChanged = (column: string): boolean => known?.row[column] !== row[column];
  if (!known || hasChanged('commit_level') || (known.fromFiles !== undefined && hasChanged('loaded_at'))) {
    const [hidden = []] = await connection.query(HIDDEN_LEVEL_SQL);
    const [setting] = hidden.length > 0 ? await readCurrentSettings(connection, "name = 'synchronous_commit'") : [];
    const isOverridden = setting && (await listUnsafeOptions(dataDirectory)).includes(setting.name);
    known = { row, fromFiles: isOverridden ? 'off' : setting?.value.toLowerCase() };
    commitLevels.set(connection, known);
  }
  return known.fromFiles ?? row['commit_level']!;
}

/** reset_val is in the setting's own unit and, unlike `setting`, does not depend on the kind of socket. */
const IN_FORCE_SQL = `SELECT name, reset_val, unit, context, source FROM pg_catalog.pg_settings
  WHERE source IN ${SERVER_WIDE_SOURCES_SQL}`;
const FILE_ENTRIES_SQL = `SELECT pg_catalog.lower(name) AS name, setting, applied, error, sourcefile, sourceline
  FROM pg_catalog.pg_file_settings ORDER BY seqno`;
const RECOVERY_TARGET = /^recovery_target(_lsn|_name|_time|_xid)?$/;

export interface SettingDeviation {
  /** A clause. It has no values, because primary_conninfo may hold a password. */
  readonly description: string;
  /** True if the files are right, and the server has not loaded them. */
  readonly needsReload?: boolean;
}

/** For each connection, the inputs of the last comparison that found nothing. */
const cleanInputs = new WeakMap<Connection, string>();

/**
 * Returns what differs from understudy.conf, now or at the next reload. A change that is under way differs for a
 * moment. A setting that merely awaits a restart does not count. Throws connection and file system errors.
 */
export async function findSettingDeviations(
  connection: Connection,
  spec: ServerSpec,
): Promise<readonly SettingDeviation[]> {
  const { wanted: text } = await readManagedConfig(spec);
  const inputs = JSON.stringify([text, await queryPrepared(connection, SETTINGS_SOURCES_SQL)]);
  if (cleanInputs.get(connection) === inputs) return [];
  const names = [...managedSettingNames(spec.provider.version.major)];
  const [inForce = [], entries = []] = await connection.query(
    `${IN_FORCE_SQL} AND name = ANY ('{${names.join()}}'); ${FILE_ENTRIES_SQL}`,
  );
  // After a syntax error, an unknown name or a missing file, a reload applies nothing (ProcessConfigFileInternal).
  const failure = entries.some(({ applied }) => applied === 't') ? undefined : entries.find(({ error }) => error);
  if (failure) return [{ description: `every reload fails: ${failure['error']}${formatPlace(failure)}` }];
  const wanted = parseAutoConf(text);
  const deviations = names.flatMap((name): SettingDeviation | [] => {
    const entry = entries.findLast(each => each['name'] === name);
    const value = wanted[name] ?? (entry && RECOVERY_TARGET.test(name) ? '' : undefined);
    if (value === undefined) return [];
    if (!entry) return { description: 'understudy.conf is incomplete or not included' };
    if (entry['setting'] !== value) return { description: `${name} is overridden${formatPlace(entry)}` };
    const row = inForce.find(each => each['name'] === name);
    if (!row || [row['reset_val'], `${row['reset_val']}${row['unit']}`].includes(value)) return [];
    if (row['source'] === 'command line') return { description: `${name} is set on the command line` };
    return row['context'] === 'postmaster' ? [] : { description: `${name} awaits a reload`, needsReload: true };
  });
  if (deviations.length === 0) cleanInputs.set(connection, inputs);
  return deviations;
}

function formatPlace({ sourcefile, sourceline }: QueryRow): string {
  return sourcefile ? ` in line ${sourceline} of ${sourcefile}` : '';
}
