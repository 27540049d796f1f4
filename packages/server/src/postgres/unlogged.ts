// Handles data that is not replicated, for a planned change of primary. Small unlogged tables are preserved by making them logged temporarily, and the operator is warned about everything else.

import { type Connection, type Endpoint, withConnection } from './connection.ts';

/** The limit for all databases together. Preserved data goes through the WAL to every replica, and each table is rewritten twice. */
const KEPT_BYTES = 256 * 1024 ** 2;
const LOOK_DEADLINE_MS = 3000;
const CHANGE_DEADLINE_MS = 60_000;

export const DATABASES = 'SELECT datname AS name FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY 1 LIMIT 200';
/** Sequences owned by a column are omitted, because they change along with their table. */
const UNLOGGED = `SELECT pg_catalog.format('%I.%I', n.nspname, c.relname) AS name, c.relkind AS kind, pg_catalog.pg_total_relation_size(c.oid) AS bytes
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relpersistence = 'u' AND pg_catalog.pg_relation_size(c.oid) > 0 AND (c.relkind = 'r' OR c.relkind = 'S' AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_depend d WHERE d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND d.objid = c.oid AND d.deptype IN ('a', 'i')))
  ORDER BY 3, 1 LIMIT 1000`;
/** The lock timeout keeps clients from queueing behind a blocked ALTER. Event triggers are disabled, because the definitions end up unchanged. Commits need not wait for replicas: the next commit does, and the primary sends all its WAL before it exits. */
const SESSION = "SET lock_timeout = '1s'; SET session_replication_role = replica; SET synchronous_commit = local";

/** A non-empty unlogged table or sequence, whose contents are not replicated. */
export interface Unlogged {
  readonly database: string;
  /** The schema-qualified name, quoted for SQL. */
  readonly name: string;
  readonly kind: 'TABLE' | 'SEQUENCE';
}

/** Only this many names are listed, and the rest are counted. */
const NAMED = 10;

export function listed(names: readonly string[]): string {
  const rest = names.length - NAMED;
  return `${names.slice(0, NAMED).join(', ')}${rest > 0 ? ` and ${rest} more` : ''}`;
}

/** Formats relation names for a message. */
export function namesOf(all: readonly Unlogged[]): string {
  return listed(all.map(({ database, name }) => `${name} (database ${database})`));
}

/** Lists a server's unlogged relations, split into those that a planned change of primary preserves, smallest first, and those that it loses. Throws connection errors. */
export async function listUnlogged(
  endpoint: Endpoint,
): Promise<{ readonly kept: readonly Unlogged[]; readonly lost: readonly Unlogged[] }> {
  const ask = async (at: Endpoint, question: string): ReturnType<Connection['query']> =>
    await withConnection(at, { deadlineMs: LOOK_DEADLINE_MS }, connection => connection.query(question));
  const found: (Unlogged & { readonly bytes: number })[] = [];
  for (const { name: database } of (await ask(endpoint, DATABASES))[0] ?? []) {
    const rows = (await ask({ ...endpoint, database: database! }, UNLOGGED))[0] ?? [];
    for (const { name, kind, bytes } of rows)
      found.push({ database: database!, name: name!, kind: kind === 'S' ? 'SEQUENCE' : 'TABLE', bytes: Number(bytes) });
  }
  let sum = 0;
  const sorted = found.toSorted((a, b) => a.bytes - b.bytes).map(({ bytes, ...each }) => ({ each, isKept: (sum += bytes) <= KEPT_BYTES }));
  const of = (isKept: boolean): readonly Unlogged[] => sorted.filter(each => each.isKept === isKept).map(({ each }) => each);
  return { kept: of(true), lost: of(false) };
}

/** Sets relations to LOGGED or UNLOGGED. Foreign keys may require a certain order, so failed ones are retried as long as any succeeds. Returns the relations that were changed. The others, usually locked ones, stay as they are. */
export async function setLogged(endpoint: Endpoint, all: readonly Unlogged[], to: 'LOGGED' | 'UNLOGGED'): Promise<readonly Unlogged[]> {
  const changed: Unlogged[] = [];
  for (const database of new Set(all.map(each => each.database))) {
    const use = async (connection: Connection): Promise<void> => {
      await connection.query(SESSION);
      let left = all.filter(each => each.database === database);
      for (let before = left.length + 1; left.length < before && left.length > 0; ) {
        before = left.length;
        const failed: Unlogged[] = [];
        for (const each of left) {
          const isDone = await connection.query(`ALTER ${each.kind} ${each.name} SET ${to}`).then(
            () => true,
            () => false,
          );
          (isDone ? changed : failed).push(each);
        }
        left = failed;
      }
    };
    await withConnection({ ...endpoint, database }, { deadlineMs: CHANGE_DEADLINE_MS }, use).catch(() => undefined);
  }
  return changed;
}
