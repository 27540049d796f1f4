// Reads the settings that a running server gives to a session whose role and database have none of their own.

import { createHash } from 'node:crypto';
import { normalizeSettingValue, RESULT_SETTINGS } from '@understudy/core/cluster';
import type { Connection, QueryRow } from '../client/connection.ts';

export interface CurrentSetting {
  /** In lower case. */
  readonly name: string;
  /** As SHOW gives it, with its unit. */
  readonly value: string;
  /** The name of the file that sets it, or else pg_settings.source, such as `default`. */
  readonly source: string;
  readonly isPendingRestart: boolean;
  /** pg_settings.context, or null for a custom setting that no loaded library defines. */
  readonly context: string | null;
  readonly isBuiltInDefault: boolean;
}

/** The values of pg_settings.source with which a session shows the value of the whole server. */
export const SERVER_WIDE_SOURCES_SQL =
  "('default', 'override', 'configuration file', 'command line', 'environment variable')";

/**
 * pg_settings lacks custom settings, and shows the session's own value where it has one. The files give the value in
 * those cases. The condition is added to the end.
 */
const SETTINGS_SQL = `SELECT * FROM (SELECT coalesce(lower(s.name), f.name) AS name, s.context, s.pending_restart, s.boot_val,
    CASE WHEN s.is_visible THEN current_setting(s.name) ELSE coalesce(f.setting, s.boot_val, '') END AS value,
    CASE WHEN s.is_visible AND s.source <> 'configuration file' THEN s.source
      ELSE coalesce(regexp_replace(coalesce(s.sourcefile, f.sourcefile), '.*/', ''), 'default') END AS source
  FROM (SELECT *, source IN ${SERVER_WIDE_SOURCES_SQL} AS is_visible
    FROM pg_settings) s
  FULL JOIN (SELECT DISTINCT ON (lower(name)) lower(name) AS name, setting, sourcefile FROM pg_file_settings
    WHERE name IS NOT NULL ORDER BY lower(name), seqno DESC) f ON f.name = lower(s.name)) settings WHERE`;

/** Returns the settings by name, sorted. `condition` is SQL about the column `name`. Throws connection errors. */
export async function readCurrentSettings(
  connection: Connection,
  condition = 'true',
): Promise<readonly CurrentSetting[]> {
  const [rows = []] = await connection.query<SettingColumn>(`${SETTINGS_SQL} ${condition} ORDER BY name`);
  return rows.map(parseSetting);
}

/**
 * Returns those of `RESULT_SETTINGS` whose server-wide value the session has, which needs no privilege. The connection
 * must have `keepsSessionDefaults`. Throws connection errors.
 */
export async function readVisibleResultSettings(connection: Connection): Promise<readonly CurrentSetting[]> {
  // The query uses no operator, because search_path is the server's.
  const [rows = []] = await connection.query<SettingColumn>(
    'SELECT pg_catalog.lower(name) AS name, setting AS value, source, context, boot_val FROM pg_catalog.pg_settings',
  );
  return rows
    .filter(({ name, source }) => RESULT_SETTINGS.includes(name) && SERVER_WIDE_SOURCES_SQL.includes(`'${source}'`))
    .map(parseSetting);
}

type SettingColumn = 'name' | 'value' | 'source';

function parseSetting(row: QueryRow<SettingColumn>): CurrentSetting {
  const { name, value, source, context, pending_restart, boot_val } = row;
  return {
    name,
    value,
    source,
    isPendingRestart: pending_restart === 't',
    context: context ?? null,
    isBuiltInDefault: normalizeSettingValue(name, value) === normalizeSettingValue(name, boot_val ?? ''),
  };
}

/**
 * Returns true if the setting can change the result of a query. Of the settings of extensions and applications, those
 * count that any user may set. The others configure workers, logging and the like.
 */
export const affectsResults = ({ name, context }: Pick<CurrentSetting, 'name' | 'context'>): boolean =>
  RESULT_SETTINGS.includes(name) || (name.includes('.') && (context === null || context === 'user'));

export const MAY_AFFECT_RESULTS_SQL: string = `name IN (${RESULT_SETTINGS.map(name => `'${name}'`).join()}) OR name LIKE '%.%'`;

/** Returns `MemberReport.resultSettings`. Throws connection errors. */
export async function readResultSettingDigests(connection: Connection): Promise<Readonly<Record<string, string>>> {
  return digestResultSettings(await readCurrentSettings(connection, MAY_AFFECT_RESULTS_SQL));
}

/** Returns `MemberReport.resultSettings` for the settings that `MAY_AFFECT_RESULTS_SQL` selects. */
export function digestResultSettings(settings: readonly CurrentSetting[]): Readonly<Record<string, string>> {
  const digest = ({ name, value }: CurrentSetting): string =>
    createHash('sha256').update(normalizeSettingValue(name, value)).digest('hex').slice(0, 8);
  const isSet = ({ name, source, isBuiltInDefault }: CurrentSetting): boolean =>
    name.includes('.') ? source !== 'default' : !isBuiltInDefault;
  return Object.fromEntries(settings.filter(isSet).map(each => [each.name, affectsResults(each) ? digest(each) : '']));
}
