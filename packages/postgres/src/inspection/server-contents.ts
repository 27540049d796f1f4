// Inspects what the databases of a server need from a PostgreSQL installation, before the server is copied.
// Any role can read the catalogs that are used here, unless noted.

import { join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import type { DatabaseContents, ServerContents } from '@understudy/core/import';
import { readlink } from '@understudy/os/fs';
import {
  type Connection,
  type Endpoint,
  getFirstRow,
  type QueryRow,
  queryOnce,
  withConnection,
} from '../client/connection.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';
import { REFUSE_VIEWS_SQL, UNTRUSTED_CALLS_SQL } from '../client/user-code.ts';
import { COLLATIONS_SQL, listDatabases, toUsedCollations } from '../instance/collations.ts';
import { readServerWideSettings } from './server-settings.ts';

const TIMEOUT_MS = 300_000;
/** A search for lz4 reads whole tables. */
const SEARCH_TIMEOUT_MS = 24 * 3_600_000;

/** Databases of PostgreSQL, Understudy or a hosting provider, which hold nothing of the user's. */
export const SYSTEM_DATABASES: readonly string[] = [
  'template0',
  AGENT_DATABASE,
  'rdsadmin',
  'cloudsqladmin',
  'azure_maintenance',
  'azure_sys',
];

/**
 * Selects the column options that a server adds by itself, such as `pg_attver`. Such a server also has them on its
 * system views, so an empty data directory shows them. Source: findings/column-option-of-a-later-minor-release.sh
 */
export const AUTOMATIC_COLUMN_OPTIONS_SQL = `SELECT DISTINCT option_name AS name FROM pg_attribute, pg_options_to_table(attoptions)
  WHERE starts_with(option_name, 'pg_')`;

type ObjectColumn = 'name' | 'path' | 'template' | 'options';
const OBJECTS_SQL = `SELECT extname AS name FROM pg_extension ORDER BY 1;
  SELECT probin AS path, bool_and(objid IS NOT NULL) AS extension FROM pg_proc p JOIN pg_language l ON l.oid = prolang AND lanname = 'c'
    LEFT JOIN pg_depend ON classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e' WHERE p.oid >= 16384 GROUP BY 1 ORDER BY 1;
  SELECT d.oid::regdictionary::text AS name, tmplname AS template, dictinitoption AS options FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = dicttemplate
    WHERE d.oid >= 16384 AND t.oid < 16384 AND tmplname <> 'thesaurus' AND dictinitoption IS NOT NULL ORDER BY 1;
  SELECT format('%s.%I', attrelid::regclass, attname) AS name FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attcompression = 'l' AND NOT attisdropped AND relkind IN ('r', 'm', 'p') AND relpersistence <> 't' ORDER BY 1;
  ${AUTOMATIC_COLUMN_OPTIONS_SQL} AND attrelid >= 16384`;

/** Lists the tables that can hold compressed values, each with the condition for a row that has one made by lz4. */
const COMPRESSIBLE_TABLES_SQL = `SELECT c.oid::regclass::text AS name, c.oid < 16384 AS catalog,
    has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE') AND NOT row_security_active(c.oid)
      AND c.oid NOT IN (SELECT relid FROM (${UNTRUSTED_CALLS_SQL}) calls) AS readable,
    string_agg(format('pg_column_compression(%I) = ''lz4''', attname), ' OR ') AS condition
  FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attlen = -1 AND attgenerated <> 'v'
  WHERE relkind IN ('r', 'm') AND relispopulated AND (relpersistence = 'p' OR relpersistence = 'u' AND NOT pg_is_in_recovery())
  GROUP BY c.oid, relnamespace ORDER BY c.oid`;

const SERVER_SQL = `SELECT current_setting('server_version_num')::int / 10000 AS major, current_setting('is_superuser') AS super,
    has_table_privilege('pg_authid', 'SELECT') AS passwords,
    EXISTS (SELECT FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY (enumvals)) AS lz4;
  SELECT DISTINCT lower(split_part(s, '=', 1)) AS name, substr(s, strpos(s, '=') + 1) AS value FROM pg_db_role_setting, unnest(setconfig) s;
  SELECT slot_name AS name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary AND slot_name !~ '^understudy_' ORDER BY 1`;

const MD5_ROLES_SQL = "SELECT rolname AS name FROM pg_authid WHERE rolcanlogin AND rolpassword LIKE 'md5%' ORDER BY 1";

export interface ContentsInspectionOptions {
  /**
   * If true, and if the server supports lz4, its tables are searched for values compressed with lz4. The catalog does
   * not show those: a value keeps its compression when a setting changes, and when it is copied to another table.
   */
  readonly searchesForLz4: boolean;
  readonly signal?: AbortSignal | undefined;
}

const names = (rows: readonly QueryRow<'name'>[] = []): readonly string[] => rows.map(({ name }) => name);

/**
 * Inspects the server and all its databases, and changes nothing. A database that rejects the role is reported as
 * such. Throws connection errors.
 */
export async function inspectServerContents(
  server: Endpoint,
  { searchesForLz4, signal }: ContentsInspectionOptions,
): Promise<ServerContents> {
  const endpoint: Endpoint = { ...server, protocol: 'sql' };
  const limits = { timeoutMs: TIMEOUT_MS, signal };
  const query = (sql: string) => queryOnce<'name' | 'value'>(endpoint, limits, sql);
  const [factRows, scopedSettings = [], slots] = await query(SERVER_SQL);
  const facts = getFirstRow(factRows);
  const settings = await readServerWideSettings(endpoint);
  const options = { searchesForLz4: searchesForLz4 && facts['lz4'] === 't', signal };
  const databases: DatabaseContents[] = [];
  for (const row of await withConnection(endpoint, limits, each => listDatabases(each, Number(facts['major']))))
    if (!SYSTEM_DATABASES.includes(row.name))
      databases.push(await inspectDatabase({ ...endpoint, database: row.name }, row, options));
  const dataDirectory = /^(\/|127\.|localhost$|::1$)/.test(server.host) ? settings['data_directory']?.value : undefined;
  return {
    isSuperuser: facts['super'] === 'on',
    hasLz4: facts['lz4'] === 't',
    settings,
    scopedSettings,
    databases,
    md5Roles: facts['passwords'] === 't' ? names((await query(MD5_ROLES_SQL))[0]) : [],
    logicalSlots: names(slots),
    walLocation: dataDirectory ? await readlink(join(dataDirectory, 'pg_wal')).catch(() => null) : null,
  };
}

async function inspectDatabase(
  endpoint: Endpoint,
  defaultCollation: QueryRow<'name'>,
  { searchesForLz4, signal }: ContentsInspectionOptions,
): Promise<DatabaseContents> {
  let isConnected = false;
  let connectionError: string | null = null;
  let search: Lz4Search = { found: [], unreadable: [] };
  const options = { timeoutMs: searchesForLz4 ? SEARCH_TIMEOUT_MS : TIMEOUT_MS, signal };
  const [used = [], extensions, libraries = [], dictionaries = [], lz4Columns = [], columnOptions] =
    await withConnection(endpoint, options, async connection => {
      isConnected = true;
      const results = await connection.query<ObjectColumn>(`${COLLATIONS_SQL}; ${OBJECTS_SQL}`);
      if (searchesForLz4 && results[4]?.length === 0) search = await searchForLz4(connection);
      return results;
    }).catch((error: unknown) => {
      const isRejected =
        error instanceof PostgresError && ['authentication-failed', 'query-failed'].includes(error.code);
      if (isConnected || !isRejected) throw error;
      connectionError = error.message;
      return [];
    });
  return {
    name: defaultCollation.name,
    connectionError,
    libcLocales: [defaultCollation, ...used.filter(({ provider }) => provider === 'c')].flatMap(
      ({ collate, ctype }) => [collate!, ctype!],
    ),
    collations: toUsedCollations(defaultCollation, used),
    extensions: names(extensions),
    libraries: libraries.map(({ path, extension }) => ({ path, belongsToExtension: extension === 't' })),
    dictionaries,
    lz4Objects: [...names(lz4Columns), ...search.found],
    unsearchedTables: search.unreadable,
    automaticColumnOptions: names(columnOptions),
  };
}

interface Lz4Search {
  readonly found: readonly string[];
  readonly unreadable: readonly string[];
}

/** Stops at the first table with such a value. pg_column_compression reads no TOAST table and decompresses nothing. */
async function searchForLz4(connection: Connection): Promise<Lz4Search> {
  await connection.query(REFUSE_VIEWS_SQL);
  const [tables = []] = await connection.query<'name'>(COMPRESSIBLE_TABLES_SQL);
  for (const { name, condition } of tables.filter(({ readable }) => readable === 't')) {
    const [rows = []] = await connection.query(`SELECT 1 FROM ONLY ${name} WHERE ${condition} LIMIT 1`);
    if (rows.length > 0) return { found: [name], unreadable: [] };
  }
  return {
    found: [],
    unreadable: names(tables.filter(({ readable, catalog }) => readable !== 't' && catalog !== 't')),
  };
}
