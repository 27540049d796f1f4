import { type Connection, type Endpoint, withConnection } from './connection.ts';
import { CONNECTABLE_DATABASES_SQL, formatNameList, listUnloggedRelations, formatRelationNames } from './unlogged.ts';

const TIMEOUT_MS = 3000;
const TEMP_SESSIONS_SQL = `SELECT count(DISTINCT relnamespace) AS sessions FROM pg_catalog.pg_class WHERE relpersistence = 't' AND relkind = 'r'`;
const PREPARED_TRANSACTIONS_SQL = 'SELECT gid AS name FROM pg_catalog.pg_prepared_xacts ORDER BY prepared LIMIT 100';

/** Returns warnings, as sentences, about what a switchover from this primary would affect. Unlogged and temporary tables are not replicated, and forgotten prepared transactions stay open on the new primary. Needs superuser access, and throws connection errors. */
export async function listSwitchoverWarnings(endpoint: Endpoint): Promise<readonly string[]> {
  const queryValues = async (database: string | null, sql: string): Promise<readonly string[]> => {
    const target = database === null ? endpoint : { ...endpoint, database };
    const use = (connection: Connection): ReturnType<Connection['query']> => connection.query(sql);
    return ((await withConnection(target, { timeoutMs: TIMEOUT_MS }, use))[0] ?? []).map(row => row['name'] ?? row['sessions'] ?? '');
  };
  const { kept, lost } = await listUnloggedRelations(endpoint);
  const databases = await queryValues(null, CONNECTABLE_DATABASES_SQL);
  const found = await Promise.all(
    databases.map(async database => {
      const sessions = Number((await queryValues(database, TEMP_SESSIONS_SQL))[0]);
      return sessions === 0
        ? []
        : [`${sessions} session${sessions === 1 ? '' : 's'} of database ${database} with temporary tables will LOSE them.`];
    }),
  );
  const prepared = await queryValues(null, PREPARED_TRANSACTIONS_SQL);
  return [
    ...(lost.length === 0
      ? []
      : [`Unlogged tables are EMPTIED, because they are large: ${formatRelationNames(lost)}. ALTER TABLE … SET LOGGED keeps them.`]),
    ...(kept.length === 0
      ? []
      : [`Unlogged tables are kept: ${formatRelationNames(kept)}. They are written to the WAL for this. One that is locked then is EMPTIED.`]),
    ...found.flat(),
    ...(prepared.length === 0 ? [] : [`Prepared transactions stay open, with all their locks: ${formatNameList(prepared)}.`]),
  ];
}
