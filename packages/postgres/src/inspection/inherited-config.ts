// Inspects an adopted server (an existing server that Understudy takes over) to find which parts of its configuration
// future replicas will inherit, and which binaries it runs.

import { dirname, join } from 'node:path';
import type { ConfigFileSummary } from '@understudy/core/import';
import { readFile } from '@understudy/os/fs';
import type { Connection } from '../client/connection.ts';
import type { AdoptionRecord } from '../config/adoption-record.ts';

/**
 * Lists the settings in the user's configuration files. The last row for a name wins. max_connections is always
 * included, because a replica must not have a lower value than its primary, and any member may become the primary.
 */
const FILE_SETTINGS_SQL = `SELECT pg_catalog.lower(name) AS name, setting, seqno FROM pg_catalog.pg_file_settings
    WHERE name IS NOT NULL AND sourcefile !~ '/(postgresql[.]auto|understudy(-defaults)?)[.]conf$'
  UNION ALL SELECT 'max_connections', pg_catalog.current_setting('max_connections'), NULL ORDER BY seqno NULLS LAST`;

/** Reads the configuration that a clone of this running server would inherit. Needs a superuser connection. */
export async function readInheritedConfig(
  connection: Connection,
  { dataDirectory, configFile, hbaFile }: AdoptionRecord,
): Promise<ConfigFileSummary> {
  const [rows = []] = await connection.query(FILE_SETTINGS_SQL);
  return {
    fileSettings: Object.fromEntries(rows.map(row => [row['name'] ?? '', row['setting'] ?? ''])),
    isConfigCopied: dirname(configFile) === dataDirectory,
    isHbaCopied: dirname(hbaFile) === dataDirectory,
  };
}

/**
 * Returns the bin directory that the server was started from, according to postmaster.opts, or null if unknown. Only
 * that installation is certain to have the server's extensions.
 */
export async function findServerBinDirectory(dataDirectory: string): Promise<string | null> {
  const commandLine = await readFile(join(dataDirectory, 'postmaster.opts'), 'utf8').catch(() => '');
  return /^(\/.*?)\/(?:postgres|postmaster)(?: "|$)/m.exec(commandLine)?.[1] ?? null;
}
