import { readFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type { CopyFacts } from '@understudy/core/adoption';
import type { Connection } from '../connection.ts';
import type { AdoptionRecord } from './record.ts';

/** The last row for a name wins. max_connections is always included: a replica must not have less than its primary, whichever that is. */
const CONFIGURED = `SELECT pg_catalog.lower(name) AS name, setting, seqno FROM pg_catalog.pg_file_settings
    WHERE name IS NOT NULL AND sourcefile !~ '/(postgresql[.]auto|understudy(-defaults)?)[.]conf$'
  UNION ALL SELECT 'max_connections', pg_catalog.current_setting('max_connections'), NULL ORDER BY seqno NULLS LAST`;

/** Reads what copies of a running server would get of its configuration. The connection is a superuser's. */
export async function readCopyFacts(connection: Connection, { dataDirectory, configFile, hbaFile }: AdoptionRecord): Promise<CopyFacts> {
  const [rows = []] = await connection.query(CONFIGURED);
  return {
    configured: Object.fromEntries(rows.map(row => [row['name'] ?? '', row['setting'] ?? ''])),
    isConfigCopied: dirname(configFile) === dataDirectory,
    isHbaCopied: dirname(hbaFile) === dataDirectory,
  };
}

/** The directory of the programs that a server was started with: only they are sure to have its extensions. Null: unknown. */
export async function programsOfServer(dataDirectory: string): Promise<string | null> {
  const commandLine = await readFile(join(dataDirectory, 'postmaster.opts'), 'utf8').catch(() => '');
  return /^(\/.*?)\/(?:postgres|postmaster)(?: "|$)/m.exec(commandLine)?.[1] ?? null;
}
