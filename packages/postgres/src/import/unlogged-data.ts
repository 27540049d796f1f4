// Copies the contents of unlogged tables and sequences from the external server (the "source") into its physical copy
// (the "target"). Neither a base backup nor the WAL includes them.

import type { PostgresError } from '@understudy/core/cluster';
import { pollUntil, sleep, succeeds } from '@understudy/os';
import type { Endpoint } from '../client/connection.ts';
import { copyRelations, listRelations, type Relation, withSnapshot } from './copy-relations.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';
import { allowOwnersToLoad, dropLeftoverLogins } from './owner-rights.ts';

const PROBE_INTERVAL_MS = 1000;
/** The applications wait meanwhile, so the copy gives up a source that is silent for this long. */
const SILENCE_TIMEOUT_MS = 20_000;

const DATABASES_SQL = 'SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2';
/** Only its files show whether such a database has unlogged relations. Each has an initialization fork. */
const CLOSED_DATABASES_SQL = `SELECT datname FROM pg_database d WHERE NOT datallowconn AND EXISTS (
  SELECT FROM (SELECT 'base' UNION ALL SELECT format('pg_tblspc/%s/%s', space, version)
      FROM pg_ls_dir('pg_tblspc') space, pg_ls_dir('pg_tblspc/' || space) version) roots (path),
    pg_ls_dir(path || '/' || d.oid, true, false) file WHERE file ~ '_init$')`;

/** An unlogged table or sequence that is empty in the copy, although it may not be on the source. */
export interface UncopiedRelation {
  /** The name for messages, which includes the database. */
  readonly name: string;
  readonly reason: string;
}

/** The statements that restore the rights which were changed for loading a database. */
export interface LiftedRights {
  readonly database: string;
  readonly restore: readonly string[];
}

interface UnloggedCopyOptions {
  readonly isSourceGone: boolean;
  /** The value that an interrupted call has last passed to `saveLifted`, or null. */
  readonly lifted: LiftedRights | null;
  readonly saveLifted: (lifted: LiftedRights) => Promise<void>;
  readonly signal: AbortSignal;
}

/**
 * Fills the empty unlogged relations of all databases, each database from one snapshot. `target` must be a superuser's
 * endpoint. Returns the relations that could not be copied, for example because the source is a replica or has been
 * shut down. A source that has stopped answering is not asked again. Throws the target's connection errors, and the
 * signal's reason.
 */
export async function copyUnloggedData(
  source: Endpoint,
  target: Endpoint,
  { isSourceGone, lifted, saveLifted, signal }: UnloggedCopyOptions,
): Promise<{ readonly uncopiedRelations: readonly UncopiedRelation[]; readonly isSourceGone: boolean }> {
  if (lifted !== null) await runStatements({ ...target, database: lifted.database }, lifted.restore, signal);
  const uncopied: UncopiedRelation[] = (await queryColumn(target, CLOSED_DATABASES_SQL)).map(database => ({
    name: `any in the database ${database}`,
    reason: 'that database does not allow connections',
  }));
  const gone = new AbortController();
  if (isSourceGone) gone.abort(new Error('the old server does not answer'));
  const copySignal = AbortSignal.any([signal, gone.signal]);
  for (const database of await queryColumn(target, DATABASES_SQL)) {
    const to = { ...target, database };
    const relations = await listRelations(to, 'physical');
    if (relations.length === 0) continue;
    const remaining = new Set(relations);
    const onResult = (relation: Relation, error: Error | null): void => {
      signal.throwIfAborted();
      remaining.delete(relation);
      const reason = (gone.signal.reason ?? error)?.message;
      if (error !== null) uncopied.push({ name: `${relation.name} (database ${database})`, reason });
    };
    const restore = await allowOwnersToLoad(to, "c.relpersistence = 'u'", signal, restore =>
      saveLifted({ database, restore }),
    );
    await abortIfSilent(source, gone, () =>
      withSnapshot({ ...source, database }, copySignal, from =>
        copyRelations(from, to, relations, copySignal, onResult),
      ),
    ).catch((error: Error) => {
      for (const relation of remaining) onResult(relation, error);
    });
    await restore();
  }
  await dropLeftoverLogins(target);
  return { uncopiedRelations: uncopied, isSourceGone: gone.signal.aborted };
}

/** Runs `work`, and aborts `gone` if the source becomes silent meanwhile. A refused login is an answer. */
async function abortIfSilent(source: Endpoint, gone: AbortController, work: () => Promise<void>): Promise<void> {
  gone.signal.throwIfAborted();
  const ended = new AbortController();
  const probe = async (): Promise<null> => {
    await runStatements(source, [], ended.signal, SILENCE_TIMEOUT_MS).catch((error: PostgresError) => {
      if (error.code === 'server-unresponsive') gone.abort(error);
    });
    return null;
  };
  const options = { intervalMs: PROBE_INTERVAL_MS, timeoutMs: Number.POSITIVE_INFINITY, signal: ended.signal };
  // The first probe waits, because the work must get the source's last free connection.
  const watching = succeeds(sleep(PROBE_INTERVAL_MS, ended.signal).then(() => pollUntil(probe, options)));
  try {
    await work();
  } finally {
    ended.abort();
    await watching;
  }
}

/** Names the unlogged relations that the role cannot read in full, in the databases that admit it. */
export async function listUnreadableUnloggedData(source: Endpoint): Promise<readonly string[]> {
  const sql = `SELECT format('%s (database %s)', oid::regclass, current_database()) FROM pg_class
    WHERE relpersistence = 'u' AND relkind IN ('r', 'S') AND (pg_is_in_recovery() OR row_security_active(oid)
      OR NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')))`;
  const names: string[] = [];
  for (const database of await queryColumn(source, DATABASES_SQL).catch(() => []))
    names.push(...(await queryColumn({ ...source, database }, sql).catch(() => [])));
  return names;
}
