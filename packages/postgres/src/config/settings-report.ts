// Reads what a member reports about its running server's settings.

import { isDeepStrictEqual } from 'node:util';
import { HOT_STANDBY_SETTINGS, type HotStandbySettingValues } from '@understudy/core/cluster';
import { type Connection, getFirstRow, type QueryRow } from '../client/connection.ts';
import { queryPrepared } from '../client/prepared.ts';
import { readResultSettingDigests } from './current-settings.ts';

export interface SettingsReport {
  /** When the server last read its configuration files, by its wall clock. */
  readonly loadedAtMs: number;
  /** See `MemberReport.resultSettings`. */
  readonly resultSettings: Readonly<Record<string, string>>;
  readonly lacksFeedback?: true;
  /** The names of the settings that await a restart. */
  readonly pendingRestart: readonly string[];
  /**
   * The running and configured values of the hot standby limits. These are the settings, such as max_connections, that
   * must be at least as high on a standby as on its primary.
   */
  readonly limits: HotStandbySettingValues;
}

const HOT_STANDBY_NAMES_SQL = HOT_STANDBY_SETTINGS.map(name => `'${name}'`).join(', ');
/**
 * Matches settings that the agent passes on the command line. On a replica, these include hot standby limits that the
 * agent has raised to the primary's values. `listPendingRestart` decides whether those await a restart.
 */
const SET_BY_AGENT_SQL = `(s.name IN ('unix_socket_directories', 'config_file', 'data_directory') OR (s.source = 'command line' AND s.name IN ('unix_socket_permissions', 'cron.use_background_workers', ${HOT_STANDBY_NAMES_SQL})))`;

/**
 * Selects the settings that await a restart, and also the hot standby limits. Each row has the running value and the
 * value after a restart. A setting that is no longer in any file reverts to its built-in default.
 *
 * Settings that the agent passes on the command line do not count as pending. PostgreSQL flags them at every reload
 * because they differ from the files, but a restart would not change them, since the agent passes them again.
 */
const PENDING_RESTART_SQL = `SELECT s.name, s.setting, s.pending_restart AND NOT ${SET_BY_AGENT_SQL} AS pending,
  coalesce(f.setting, CASE WHEN s.pending_restart OR s.source = 'command line' THEN s.boot_val ELSE s.setting END) AS configured
  FROM pg_catalog.pg_settings s LEFT JOIN (SELECT DISTINCT ON (pg_catalog.lower(name)) pg_catalog.lower(name) AS name, setting
    FROM pg_catalog.pg_file_settings ORDER BY pg_catalog.lower(name), seqno DESC) f ON f.name = pg_catalog.lower(s.name)
  WHERE (s.pending_restart AND NOT ${SET_BY_AGENT_SQL}) OR s.name IN (${HOT_STANDBY_NAMES_SQL}, 'hot_standby_feedback') ORDER BY s.name`;

/**
 * Returns everything on which a session's report depends: the time of its last reload, and a hash of the entries in the
 * configuration files. This costs a small part of what reading pg_settings does.
 */
export const SETTINGS_SOURCES_SQL = `SELECT extract(epoch FROM pg_catalog.pg_conf_load_time()) * 1000 AS loaded_at_ms,
  pg_catalog.sum(pg_catalog.hashtextextended(f::pg_catalog.text, 0)) AS files FROM pg_catalog.pg_file_settings f`;

const lastReports = new WeakMap<Connection, { readonly sources: QueryRow; readonly report: SettingsReport }>();

/** Reads the settings only if they can have changed since this connection's last call. Throws connection errors. */
export async function readSettingsReport(connection: Connection): Promise<SettingsReport> {
  const readSources = async (): Promise<QueryRow> =>
    getFirstRow((await queryPrepared(connection, SETTINGS_SOURCES_SQL))[0]);
  const sources = await readSources();
  const last = lastReports.get(connection);
  if (last && isDeepStrictEqual(last.sources, sources)) return last.report;
  lastReports.delete(connection);
  const report = await querySettingsReport(connection, Math.ceil(Number(sources['loaded_at_ms'])));
  // A file that was edited meanwhile may get its former contents back, which this report does not describe.
  if (isDeepStrictEqual(await readSources(), sources)) lastReports.set(connection, { sources, report });
  return report;
}

async function querySettingsReport(connection: Connection, loadedAtMs: number): Promise<SettingsReport> {
  const [rows = []] = await connection.query(PENDING_RESTART_SQL);
  const limits = rows.filter(row => (HOT_STANDBY_SETTINGS as readonly string[]).includes(row['name'] ?? ''));
  const valuesByName = (column: 'setting' | 'configured'): Record<string, number> =>
    Object.fromEntries(limits.map(row => [row['name'], Number(row[column])] as const));
  return {
    loadedAtMs,
    resultSettings: await readResultSettingDigests(connection),
    ...(rows.some(row => row['name'] === 'hot_standby_feedback' && row['setting'] === 'off') && {
      lacksFeedback: true,
    }),
    pendingRestart: rows.filter(row => row['pending'] === 't').map(row => row['name'] ?? ''),
    limits: { running: valuesByName('setting'), configured: valuesByName('configured') },
  };
}
