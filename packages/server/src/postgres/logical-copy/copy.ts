// Logical import: fills a new cluster from an external server by dump and restore, and can keep it up to date by logical replication until the cutover. It is used across major versions, and for hosted servers that allow no base backup.

import { createHash } from 'node:crypto';
import { hostname } from 'node:os';
import { formatBytes } from '@understudy/core/cluster';
import type { Endpoint } from '../connection.ts';
import { OWN_DATABASE } from '../credentials.ts';
import { PostgresError } from '../errors.ts';
import { syncTree } from '../files.ts';
import { type Following, shutDown } from '../follow-source.ts';
import { initialize } from '../initialize.ts';
import { logTail } from '../log-file.ts';
import { grantStreaming, passfilePath, revokeStreaming } from '../passfile.ts';
import { spawnPostmaster } from '../postmaster.ts';
import { removeMember } from '../remove-member.ts';
import type { ServerSpec } from '../replication.ts';
import { pollUntil } from '../wait.ts';
import { ask, DATABASES, valuesOf } from './catalogue.ts';
import { DumpPrograms } from './dump-programs.ts';
import { sessionsOf, untilCopied, untilSwitch } from './follow.ts';
import { changedMeanwhile, FollowedDatabase } from './followed-database.ts';
import { isSameScript, rolesScript, showsPasswords } from './roles.ts';

const START_DEADLINE_MS = 120_000;
const PROGRESS_EVERY_MS = 2000;
const TABLES_NAMED = 10;

interface Options {
  /** The directory that contains pg_dump, as returned by findDumpPrograms. */
  readonly dumpPrograms: string;
  /** How to follow the source until the cutover. If null, each database reflects the moment at which its dump starts. */
  readonly following: Following | null;
  /** Reports the current size of the copy. */
  readonly onBytes: (bytes: number) => void;
  /** Reports something that the operator must know, as a sentence without the final period. */
  readonly onNote: (note: string) => void;
  readonly signal: AbortSignal;
}

interface Copy extends Options {
  readonly spec: ServerSpec;
  readonly source: Endpoint;
  readonly target: Endpoint;
  readonly databases: readonly string[];
  readonly programs: DumpPrograms;
}

/** Checks that the role can connect to every database to be imported. Throws the errors of withConnection. */
export async function requireReadable(source: Endpoint): Promise<void> {
  for (const database of await valuesOf(source, DATABASES)) await ask({ ...source, database }, []);
}

/** Checks that the source is a primary that is configured for logical replication. Throws `clone-failed`, and the errors of withConnection. */
export async function requirePublisher(source: Endpoint): Promise<void> {
  const [row] = await ask(source, [
    `SELECT current_setting('wal_level') AS level, pg_is_in_recovery() AS replica,
    least(current_setting('max_replication_slots')::int, current_setting('max_wal_senders')::int) AS room`,
  ]);
  const needed = (await valuesOf(source, DATABASES)).length + 1;
  if (Number(row?.['room']) < needed)
    throw new PostgresError('clone-failed', `it needs ${needed} free max_replication_slots and max_wal_senders`);
  if (row?.['replica'] === 't') throw new PostgresError('clone-failed', 'it is a replica: name its primary');
  if (row?.['level'] !== 'logical')
    throw new PostgresError('clone-failed', 'to be followed it needs wal_level = logical, and a restart for that');
}

/**
 * Creates a member's data directory by dump and restore and, if the source is to be followed, by logical replication. Nothing is left behind on error.
 *
 * @returns The number of client sessions still open on the source, or null if it was not followed.
 * @throws PostgresError, and the signal's reason.
 */
export async function copyLogically(spec: ServerSpec, source: Endpoint, options: Options): Promise<number | null> {
  const { account, credentials, paths, provider, settings } = spec;
  const { signal } = options;
  const databases = await valuesOf(source, DATABASES);
  const target = {
    host: '127.0.0.1',
    port: settings.port,
    user: credentials.superuserRole,
    password: credentials.superuser,
    database: OWN_DATABASE,
  };
  const lost = new AbortController();
  const working = AbortSignal.any([signal, lost.signal]);
  const copy = { ...options, spec, source, target, databases, signal: working, programs: new DumpPrograms(options.dumpPrograms, working) };
  try {
    await initialize({ ...spec, signal });
    const postmaster = await spawnPostmaster(provider, account, paths, [], loadingArguments(databases.length, provider.version.major));
    void postmaster.exited.then(() => lost.abort());
    const explain = async (error: unknown): Promise<never> => {
      if (!lost.signal.aborted) throw error;
      throw new PostgresError('clone-failed', 'the PostgreSQL of the copy has ended', { detail: await logTail(paths.logFile, 0) });
    };
    const sessions = await fill(copy)
      .catch(explain)
      .finally(() => shutDown(postmaster));
    await syncTree(paths.dataDirectory);
    return sessions;
  } catch (error) {
    await removeMember(paths.memberDirectory);
    throw signal.aborted ? signal.reason : error;
  }
}

/** Postmaster arguments for the import. They allow a worker and a replication origin per database, plus some for the initial table sync. fsync is off, because the directory is synced afterwards. */
function loadingArguments(databases: number, major: number): readonly string[] {
  const room = ['max_logical_replication_workers', major >= 18 ? 'max_active_replication_origins' : 'max_replication_slots'];
  return [
    'listen_addresses=127.0.0.1',
    'synchronous_standby_names=',
    'fsync=off',
    'archive_mode=off',
    // pg_cron jobs are still running on the source.
    'cron.launch_active_jobs=off',
    'wal_receiver_timeout=10min',
    'wal_retrieve_retry_interval=1s',
    `max_worker_processes=${databases + 16}`,
    ...room.map(name => `${name}=${databases + 8}`),
  ].flatMap(setting => ['-c', setting]);
}

async function fill(copy: Copy): Promise<number | null> {
  const { spec, source, target, databases, programs, following, onNote, signal } = copy;
  if ((await pollUntil(() => ask(target, []).catch(() => null), { intervalMs: 100, deadlineMs: START_DEADLINE_MS, signal })) === null)
    throw new PostgresError('start-failed', 'PostgreSQL did not start for the copy', { detail: await logTail(spec.paths.logFile, 0) });
  const roles = await rolesScript(programs, source);
  await programs.runScript(target, roles);
  if (!(await showsPasswords(source)))
    onNote('Roles are copied without their passwords, which the server does not show: set them with ALTER ROLE name PASSWORD');
  if (following === null) {
    for (const database of databases) await load(copy, database, () => createDatabase(copy, database, []));
    return null;
  }
  const sessions = await follow(copy, following);
  if ((await valuesOf(source, DATABASES)).join() !== databases.join()) throw changedMeanwhile('the list of databases');
  if (!isSameScript(await rolesScript(programs, source), roles)) throw changedMeanwhile('a role');
  return sessions;
}

function createDatabase({ source, target, programs }: Copy, database: string, dumpArgs: readonly string[]): Promise<void> {
  // `postgres` is the only database that already exists on the target.
  return programs.transfer({ ...source, database }, target, ['--create', ...(database === 'postgres' ? ['--clean'] : []), ...dumpArgs]);
}

/** Reports the size while `work` fills a database, and runs ANALYZE afterwards. */
async function load({ target, onBytes, signal }: Copy, database: string, work: () => Promise<void>): Promise<void> {
  const done = new AbortController();
  const tell = async (): Promise<null> => {
    onBytes(Number((await valuesOf(target, 'SELECT sum(pg_database_size(oid)) FROM pg_database'))[0]));
    return null;
  };
  const telling = pollUntil(tell, { intervalMs: PROGRESS_EVERY_MS, deadlineMs: Number.POSITIVE_INFINITY, signal: done.signal }).catch(
    () => null,
  );
  try {
    await work();
    await ask({ ...target, database }, ['ANALYZE'], signal);
  } finally {
    done.abort();
    await telling;
  }
}

async function follow(copy: Copy, following: Following): Promise<number> {
  const { spec, source, target, programs, onNote, signal } = copy;
  const { account, paths } = spec;
  const followed = new Map<string, FollowedDatabase>();
  grantStreaming(account, paths.passfileDirectory, 'source', source.password);
  try {
    for (const database of copy.databases) {
      // The name is deterministic, so that the next attempt can clean up if this one is killed.
      const name = `understudy_copy_${createHash('sha256').update([hostname(), paths.dataDirectory, database].join()).digest('hex').slice(0, 12)}`;
      const each = new FollowedDatabase({
        source: { ...source, database },
        target: { ...target, database },
        name,
        programs,
        major: spec.provider.version.major,
        onNote,
        signal,
      });
      followed.set(name, each);
      await each.release();
      const late = await each.survey();
      if (late.length > 0) onNote(tellLate(late));
      await load(copy, database, async () => {
        await createDatabase(copy, database, ['--schema-only']);
        await each.subscribe(passfilePath(paths.passfileDirectory, 'source'));
        await untilCopied(each, paths.logFile, signal);
      });
    }
    // Checkpoint now, so that little is left to sync while the application waits for the cutover.
    await ask(target, ['CHECKPOINT'], signal);
    following.onBegin();
    const sessions = await untilSwitch(source, [...followed.values()], paths.logFile, { ...following, signal });
    for (const each of followed.values()) await each.finish();
    return Math.max(sessions, await sessionsOf(source));
  } finally {
    for (const [name, each] of followed)
      await each
        .release()
        .catch((error: Error) =>
          onNote(
            `Drop the replication slot and the publication ${name} on the old server, or the slot fills its disk. That failed here: ${error.message}`,
          ),
        );
    revokeStreaming(paths.passfileDirectory);
  }
}

function tellLate(tables: readonly { readonly name: string; readonly bytes: number }[]): string {
  const names = tables.slice(0, TABLES_NAMED).map(({ name }) => name);
  const more = tables.length > names.length ? ` and ${tables.length - names.length} more` : '';
  const size = formatBytes(tables.reduce((sum, { bytes }) => sum + bytes, 0));
  return `These tables are unlogged or have no usable primary key, and are copied during the switch (${size}): ${names.join(', ')}${more}`;
}
