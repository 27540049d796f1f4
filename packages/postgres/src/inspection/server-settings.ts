// Reads the server-wide settings of a server that is to be copied, wherever they were made.

import type { ServerSetting, ServerWideSettings } from '@understudy/core/import';
import { type Connection, type Endpoint, queryOnce, withConnection } from '../client/connection.ts';
import { parsePostmasterOptions } from '../config/command-line.ts';

const TIMEOUT_MS = 30_000;

/** Maps pg_settings.source (GucSource_Names in guc_tables.c). The remaining sources apply to the session only. */
const SOURCES: Readonly<Record<string, ServerSetting['source']>> = {
  default: 'default',
  override: 'default',
  'configuration file': 'configured',
  global: 'configured',
  'environment variable': 'configured',
  'command line': 'configured',
};

/** Settings that describe the session or the process, although PostgreSQL may report another source for them. */
const IGNORED_SETTINGS = new Set(['application_name', 'client_encoding', 'max_stack_depth']);

/**
 * Returns the values that a session gets if its role and database have no settings of their own. pg_settings omits
 * custom settings that no loaded library defines, and shows only the session's value of the others. A superuser reads
 * the rest from the server's files. Throws connection errors.
 */
export async function readServerWideSettings(endpoint: Endpoint): Promise<ServerWideSettings> {
  const options = { timeoutMs: TIMEOUT_MS };
  const sql = 'SELECT name, setting, boot_val, source FROM pg_catalog.pg_settings';
  const [rows = []] = await queryOnce<'name' | 'source'>({ ...endpoint, keepsSessionDefaults: true }, options, sql);
  const configured = await withConnection(endpoint, options, readConfiguredValues);
  const settings = new Map<string, ServerSetting>();
  for (const [name, value] of configured ?? [])
    if (name.includes('.')) settings.set(name, { value, source: 'configured' });
  for (const row of rows) {
    const name = row.name.toLowerCase();
    const source = SOURCES[row.source];
    const value = configured?.get(name);
    if (IGNORED_SETTINGS.has(name)) continue;
    if (source !== undefined || configured === null)
      settings.set(name, { value: row['setting'] ?? '', source: source ?? 'hidden' });
    else if (value !== undefined) settings.set(name, { value, source: 'configured' });
    else settings.set(name, { value: row['boot_val'] ?? '', source: 'default' });
  }
  return Object.fromEntries(settings);
}

/** Returns a text that changes whenever the server reads its configuration files. Throws connection errors. */
export async function readConfigLoadTime(endpoint: Endpoint): Promise<string | null | undefined> {
  const [rows] = await queryOnce(endpoint, { timeoutMs: TIMEOUT_MS }, 'SELECT pg_catalog.pg_conf_load_time() AS at');
  return rows?.[0]?.['at'];
}

/** Reads the files and the command line, which overrides them. Returns null if the role is not a superuser. */
async function readConfiguredValues(connection: Connection): Promise<ReadonlyMap<string, string> | null> {
  const [role] = await connection.query("SELECT pg_catalog.current_setting('is_superuser') AS super");
  if (role?.[0]?.['super'] !== 'on') return null;
  const [options, files = []] = await connection.query<'name'>(
    `SELECT pg_catalog.pg_read_file('postmaster.opts', 0, 1000000, true) AS text;
    SELECT pg_catalog.lower(name) AS name, setting FROM pg_catalog.pg_file_settings WHERE name IS NOT NULL ORDER BY seqno`,
  );
  const inFiles = files.map(({ name, setting }) => [name, setting ?? ''] as const);
  return new Map([...inFiles, ...parsePostmasterOptions(options?.[0]?.['text'] ?? '')]);
}
