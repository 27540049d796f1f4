// Finds the moment for `--before`: the transaction that dropped or truncated a named object. It reads the archived WAL
// and the running cluster's catalog, and needs no recovery.

import { listSectionsNewestFirst } from '@understudy/archive';
import { type PresentDatabase, type Removal, type RemovalStatement, selectRemovals } from '@understudy/core/archive';
import { formatLsn, UnderstudyError } from '@understudy/core/cluster';
import { RemovalScanner, type SuspectedRemoval } from '@understudy/core/wal';
import { type Endpoint, queryOnce } from '@understudy/postgres/client';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { translateArchiveErrors } from './origin.ts';
import type { RestorePlan } from './restore.ts';

/** The search goes on for further candidates until it has covered this time. */
const MIN_SEARCHED_MS = 24 * 3_600_000;
const MAX_LISTED = 10;
const QUERY_TIMEOUT_MS = 5000;

export interface RemovalSearch {
  readonly statement: RemovalStatement;
  readonly database: string | undefined;
  /** A superuser's login on the primary, which need not answer. */
  readonly primary: Endpoint;
  /** The option with which the command takes a WAL position. */
  readonly momentOption: '--at' | '--to';
  readonly progress: ProgressListener;
  readonly signal: AbortSignal;
}

/**
 * `latest` is the plan for the end of the archive. Throws `drop-not-found`, `drop-ambiguous` and the archive's errors.
 */
export async function findRemoval({ origin }: RestorePlan, search: RemovalSearch): Promise<Removal> {
  const { statement, database, primary, progress, signal } = search;
  const { archive, major } = origin;
  const step = { kind: 'step', step: 'search' } as const;
  let suspects: readonly SuspectedRemoval[] = [];
  let found: readonly Removal[] = [];
  let searchedSinceMs = Date.now();
  await translateArchiveErrors(archive.storage.displayName, async () => {
    for (const { sinceMs, read } of listSectionsNewestFirst(archive, await archive.readListing())) {
      if (found.length > 0 && Date.now() - searchedSinceMs >= MIN_SEARCHED_MS) break;
      const scanner = new RemovalScanner(statement.kind, Buffer.from(statement.names[0].name), major!);
      progress({ ...step, state: 'progress', message: `searching the archived WAL since ${formatTime(sinceMs)}` });
      await read(record => scanner.add(record), signal);
      searchedSinceMs = sinceMs;
      if (scanner.suspects.length === 0) continue;
      suspects = suspects.concat(scanner.suspects);
      found = selectRemovals(suspects, statement, await readPresentDatabases(primary, suspects), database);
    }
  });
  progress({ ...step, state: 'done', message: `searched the archived WAL since ${formatTime(searchedSinceMs)}` });
  const [removal, ...others] = found;
  if (removal === undefined)
    throw toNotFoundError(
      statement,
      `the WAL since ${formatTime(searchedSinceMs)} has no such change${database ? ` in ${database}` : ''}`,
    );
  if (others.length === 0) return removal;
  const lines = found
    .slice(0, MAX_LISTED)
    .map(each => `  ${search.momentOption} ${formatLsn(each.lsn)}   ${describeRemoval(statement, each)}`);
  if (found.length > MAX_LISTED) lines.push(`  and ${found.length - MAX_LISTED} earlier ones`);
  throw new UnderstudyError('drop-ambiguous', { candidates: lines.join('\n') });
}

export const toNotFoundError = ({ kind, names }: RemovalStatement, why: string): UnderstudyError =>
  new UnderstudyError('drop-not-found', { change: `${names[0].name} was ${toVerb(kind)}`, why });

const toVerb = (kind: RemovalStatement['kind']): string => (kind === 'truncate' ? 'truncated' : 'dropped');
const formatTime = (atMs: number): string => new Date(atMs).toISOString().replace('T', ' ').replace('Z', ' UTC');

/** Returns a sentence. */
export function describeRemoval({ kind, names: [{ name }] }: RemovalStatement, removal: Removal): string {
  const { xid, isPrepared, database, databaseOid, schema, atMs } = removal;
  if (kind === 'database') return `The database ${name} was dropped at ${formatTime(atMs)}.`;
  const object =
    kind === 'schema' ? `the schema ${name}` : schema === null || schema === 'public' ? name : `${schema}.${name}`;
  return `${isPrepared ? 'Prepared transaction' : 'Transaction'} ${xid} ${toVerb(kind)} ${object} in the database ${database ?? `with OID ${databaseOid}`} at ${formatTime(atMs)}.`;
}

/**
 * Returns the query that selects a row, in the removal's database and just before it, if the object has the statement's
 * name. The names are compared in hexadecimal, because single-user mode cannot take every character.
 */
export function buildRemovalCheck({ kind, names: [{ schema, name }] }: RemovalStatement, { oid }: Removal): string {
  const is = (column: string, value: string): string =>
    `encode(convert_to(${column}, 'SQL_ASCII'), 'hex') = '${Buffer.from(value).toString('hex')}'`;
  if (kind === 'database') return `SELECT oid FROM pg_database WHERE oid = ${oid} AND ${is('datname', name)}`;
  if (kind === 'schema') return `SELECT oid FROM pg_namespace WHERE oid = ${oid} AND ${is('nspname', name)}`;
  return `SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = ${oid} AND relkind IN ('r', 'p') AND ${is('relname', name)} AND ${schema === null ? 'true' : is('nspname', schema)}`;
}

export const WRONG_OBJECT = 'the only change that looked like it concerns another object';

async function readPresentDatabases(
  primary: Endpoint,
  suspects: readonly SuspectedRemoval[],
): Promise<ReadonlyMap<number, PresentDatabase>> {
  const query = (endpoint: Endpoint, sql: string) =>
    queryOnce<'oid' | 'name'>({ ...endpoint, protocol: 'sql' }, { timeoutMs: QUERY_TIMEOUT_MS }, sql).catch(() => []);
  const [databases = []] = await query(
    primary,
    'SELECT oid, datname AS name FROM pg_database WHERE datconnlimit <> -2',
  );
  const byDatabase = Map.groupBy(suspects, ({ databaseOid }) => databaseOid);
  const present = new Map<number, PresentDatabase>();
  for (const { oid, name } of databases) {
    const oids = new Set(byDatabase.get(Number(oid))?.map(each => each.oid));
    if (oids.size === 0) continue;
    // The caches of extensions and publications hash a name as that of schemas does.
    const [schemas, objects = []] = await query(
      { ...primary, database: name },
      `SELECT oid, nspname AS name FROM pg_namespace;
       SELECT * FROM (SELECT oid, relname AS name, relnamespace AS schema FROM pg_class UNION ALL SELECT oid, nspname, NULL FROM pg_namespace
         UNION ALL SELECT oid, extname, NULL FROM pg_extension UNION ALL SELECT oid, pubname, NULL FROM pg_publication) o
       WHERE oid = ANY ('{${[...oids]}}')`,
    );
    const catalog = schemas && {
      schemas: new Map(schemas.map(row => [Number(row.oid), row.name])),
      objects: new Map(
        objects.map(row => [Number(row.oid), { name: row.name, schemaOid: Number(row['schema']) || null }]),
      ),
    };
    present.set(Number(oid), { name, catalog: catalog ?? null });
  }
  return present;
}
