import { type Connection, type Endpoint, withConnection } from './connection.ts';
import { DATABASES, listed, listUnlogged, namesOf } from './unlogged.ts';

const DEADLINE_MS = 3000;
const TEMPORARY = `SELECT count(DISTINCT relnamespace) AS sessions FROM pg_catalog.pg_class WHERE relpersistence = 't' AND relkind = 'r'`;
const PREPARED = 'SELECT gid AS name FROM pg_catalog.pg_prepared_xacts ORDER BY prepared LIMIT 100';

/** Returns warnings, as sentences, about what a switchover from this primary would affect. Unlogged and temporary tables are not replicated, and forgotten prepared transactions stay open on the new primary. Needs superuser access, and throws connection errors. */
export async function lossesOf(endpoint: Endpoint): Promise<readonly string[]> {
  const ask = async (database: string | null, question: string): Promise<readonly string[]> => {
    const at = database === null ? endpoint : { ...endpoint, database };
    const use = (connection: Connection): ReturnType<Connection['query']> => connection.query(question);
    return ((await withConnection(at, { deadlineMs: DEADLINE_MS }, use))[0] ?? []).map(row => row['name'] ?? row['sessions'] ?? '');
  };
  const { kept, lost } = await listUnlogged(endpoint);
  const databases = await ask(null, DATABASES);
  const found = await Promise.all(
    databases.map(async database => {
      const sessions = Number((await ask(database, TEMPORARY))[0]);
      return sessions === 0
        ? []
        : [`${sessions} session${sessions === 1 ? '' : 's'} of database ${database} with temporary tables will LOSE them.`];
    }),
  );
  const prepared = await ask(null, PREPARED);
  return [
    ...(lost.length === 0
      ? []
      : [`Unlogged tables are EMPTIED, because they are large: ${namesOf(lost)}. ALTER TABLE … SET LOGGED keeps them.`]),
    ...(kept.length === 0
      ? []
      : [`Unlogged tables are kept: ${namesOf(kept)}. They are written to the WAL for this. One that is locked then is EMPTIED.`]),
    ...found.flat(),
    ...(prepared.length === 0 ? [] : [`Prepared transactions stay open, with all their locks: ${listed(prepared)}.`]),
  ];
}
