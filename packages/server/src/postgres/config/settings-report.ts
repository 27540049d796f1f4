// Reads what a member reports about its running server's settings.

import { HOT_STANDBY_SETTINGS, type HotStandbySettingValues } from '@understudy/core/cluster';
import type { Connection } from '../client/connection.ts';
import { readConfigLoadTimeMs, readResultSettingDigests } from './current-settings.ts';

export interface SettingsReport {
  /** When the server last read its configuration files, by its wall clock. */
  readonly loadedAtMs: number;
  /** See `MemberReport.resultSettings`. */
  readonly resultSettings: Readonly<Record<string, string>>;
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
 * agent has raised to the primary's values.
 */
const SET_BY_AGENT_SQL = `(s.name IN ('unix_socket_directories', 'config_file', 'data_directory') OR (s.source = 'command line' AND s.name IN (${HOT_STANDBY_NAMES_SQL})))`;

/**
 * Selects the settings that await a restart, and also the hot standby limits. Each row has the running value and the
 * value after a restart. A setting that is no longer in any file reverts to its built-in default.
 *
 * Settings that the agent passes on the command line do not count as pending. PostgreSQL flags them at every reload
 * because they differ from the files, but a restart would not change them, since the agent passes them again. By
 * contrast, the command-line settings that an adopted server was originally started with do count, because the next
 * start drops them.
 */
const PENDING_RESTART_SQL = `SELECT s.name, s.setting, s.pending_restart AND NOT ${SET_BY_AGENT_SQL} AS pending,
  coalesce(f.setting, CASE WHEN s.pending_restart THEN s.boot_val ELSE s.setting END) AS configured
  FROM pg_catalog.pg_settings s LEFT JOIN (SELECT DISTINCT ON (pg_catalog.lower(name)) pg_catalog.lower(name) AS name, setting
    FROM pg_catalog.pg_file_settings ORDER BY pg_catalog.lower(name), seqno DESC) f ON f.name = pg_catalog.lower(s.name)
  WHERE (s.pending_restart AND NOT ${SET_BY_AGENT_SQL}) OR s.name IN (${HOT_STANDBY_NAMES_SQL}) ORDER BY s.name`;

/** Throws connection errors. */
export async function readSettingsReport(connection: Connection): Promise<SettingsReport> {
  const loadedAtMs = await readConfigLoadTimeMs(connection);
  const [rows = []] = await connection.query(PENDING_RESTART_SQL);
  const limits = rows.filter(row => (HOT_STANDBY_SETTINGS as readonly string[]).includes(row['name'] ?? ''));
  const valuesByName = (column: 'setting' | 'configured'): Record<string, number> =>
    Object.fromEntries(limits.map(row => [row['name'], Number(row[column])] as const));
  return {
    loadedAtMs,
    resultSettings: await readResultSettingDigests(connection),
    pendingRestart: rows.filter(row => row['pending'] === 't').map(row => row['name'] ?? ''),
    limits: { running: valuesByName('setting'), configured: valuesByName('configured') },
  };
}
