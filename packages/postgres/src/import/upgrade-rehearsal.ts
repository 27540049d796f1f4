// Rehearses a major upgrade while the old server runs. The roles and the schema are restored into a scratch server in
// the way that pg_upgrade does it (dump.c and pg_upgrade.c), and the result is compared with the original.

import { isDeepStrictEqual } from 'node:util';
import {
  type CopyDifference,
  compareCopy,
  compareOperators,
  formatNameList,
  mergeDifferences,
  type ObjectFacts,
} from '@understudy/core/import';
import { pollUntil } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import { type Endpoint, queryOnce, withConnection } from '../client/connection.ts';
import { AGENT_DATABASE } from '../client/credentials.ts';
import { shutDownPostmaster } from '../datadir/import-streaming.ts';
import {
  copyConfigurationToTarget,
  type DataDirectoryFormat,
  initializeUpgradeTarget,
  type PgUpgradeOptions,
  type UndumpedState,
  withPrivateSocket,
} from '../datadir/pg-upgrade.ts';
import { stagingDirectoryPath } from '../formats/layout.ts';
import { readLogTail } from '../instance/log-file.ts';
import { spawnPostmaster } from '../instance/postmaster.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';
import { findOutdatedLexemes, readOperatorUses } from './logical/changed-meanings.ts';
import { DumpProgramRunner, PORTABLE_DUMP_ARGS } from './logical/dump-programs.ts';
import { readDatabaseFacts, readServerFacts } from './logical/object-facts.ts';
import { findLoginRefusal, PENDING_DETACH_CHECK } from './preconditions.ts';
import { dumpSettingsOfAllRoles, EXTENSION_OWNERS_SQL } from './undumped-state.ts';

const START_TIMEOUT_MS = 120_000;
const READ_TIMEOUT_MS = 20_000;
/** pg_dump fails if a table is dropped as it begins, or stays locked. */
const MAX_DUMP_ATTEMPTS = 3;
const DUMP_ARGS = ['--binary-upgrade', '--lock-wait-timeout=20s', ...PORTABLE_DUMP_ARGS];
const SCHEMA_ARGS = [...DUMP_ARGS, '--schema-only', '--create', '--no-subscriptions'];
/** The scratch server shares its machine with the primary. */
const SCRATCH_SETTINGS = [
  'listen_addresses=',
  'archive_mode=off',
  'fsync=off',
  'shared_buffers=32MB',
  'huge_pages=off',
];
/** pg_upgrade replaces template1 first, and is connected to it for the others. */
const DATABASES_SQL = "SELECT datname FROM pg_database WHERE datallowconn ORDER BY datname <> 'template1', oid";

/**
 * Reads what pg_upgrade leaves out, from the databases that admit the endpoint's role. Clients may be waiting, so this
 * takes one connection for each. Throws an Error with the remedy if something cannot be restored.
 */
export async function readUndumpedState(server: Endpoint, signal: AbortSignal): Promise<UndumpedState> {
  const { sql, problem, advice } = PENDING_DETACH_CHECK;
  const databases = new Map<string, readonly string[]>();
  for (const database of await queryColumn(server, DATABASES_SQL)) {
    const endpoint = { ...server, database, protocol: 'sql' } as const;
    const listSql = `${sql}; ${EXTENSION_OWNERS_SQL}`;
    const [pending, owners] = await queryOnce(endpoint, { timeoutMs: READ_TIMEOUT_MS, signal }, listSql).catch(
      async error => ((await findLoginRefusal(endpoint)) === null ? Promise.reject(error) : []),
    );
    if (pending?.length)
      throw new Error(`${problem} ${formatNameList(pending.flatMap(Object.values))} (database ${database}). ${advice}`);
    if (owners) databases.set(database, owners.flatMap(Object.values));
  }
  return { server: await dumpSettingsOfAllRoles(server), databases };
}

interface Rehearsal extends PgUpgradeOptions {
  readonly original: Endpoint;
  readonly scratch: Endpoint;
  readonly programs: DumpProgramRunner;
}

/**
 * Returns how the upgraded server would differ from `original`, which is a superuser's endpoint. Throws an Error that
 * names the object if the new version cannot restore one.
 */
export async function rehearseUpgrade(
  original: Endpoint,
  options: PgUpgradeOptions,
  format: DataDirectoryFormat,
): Promise<readonly CopyDifference[]> {
  const { target, installUser, signal } = options;
  const before = await readServerFacts(original, signal);
  const databases = await queryColumn(original, DATABASES_SQL, signal);
  const undumped = await readUndumpedState(original, signal);
  const programs = new DumpProgramRunner(target.provider.binDirectory, signal, target.account);
  return await withScratchServer(options, format, async scratch => {
    const rehearsal = { ...options, original, scratch, programs };
    const open = [...undumped.databases.keys()];
    const closed = databases.filter(name => !open.includes(name));
    // The dump leaves out CREATE ROLE for its current user.
    const args = [...DUMP_ARGS, '--roles-only', `--role=${installUser}`, `--database=${open[0]}`];
    await restore(rehearsal, scratch, await dump(rehearsal, 'pg_dumpall', original, args), 'the roles');
    const differences: CopyDifference[] = [];
    for (const [database, statements] of undumped.databases) {
      try {
        differences.push(...(await rehearseDatabase(rehearsal, database, statements)));
      } catch (error) {
        // A client may have dropped the database.
        if ((await queryColumn(original, DATABASES_SQL, signal)).includes(database)) throw error;
      }
    }
    await restore(rehearsal, scratch, Buffer.from(undumped.server.join(';')), 'the settings of ALTER ROLE ALL');
    const unrehearsed = closed.map(name => `database ${name}`);
    const after = new Map(
      [...(await readServerFacts(original, signal))].filter(([name]) => !unrehearsed.includes(name)),
    );
    return mergeDifferences([
      { change: 'not rehearsed, because the superuser cannot log in', objects: unrehearsed },
      ...differences,
      ...compareUnchanged(before, after, await readServerFacts(scratch, signal)),
    ]);
  });
}

async function rehearseDatabase(
  rehearsal: Rehearsal,
  database: string,
  undumped: readonly string[],
): Promise<readonly CopyDifference[]> {
  const { target, old, signal } = rehearsal;
  const [original, copy] = [
    { ...rehearsal.original, database },
    { ...rehearsal.scratch, database },
  ];
  const before = await readDatabaseFacts(original, false, signal);
  const exists = database === 'template1' || database === 'postgres';
  const script = await dump(rehearsal, 'pg_dump', original, [...SCHEMA_ARGS, ...(exists ? ['--clean'] : [])]);
  await addNewRoles(rehearsal);
  const [after, operators] = [
    await readDatabaseFacts(original, false, signal),
    await readOperatorUses(original, signal),
  ];
  const other = { ...copy, database: database === 'template1' ? 'postgres' : 'template1' };
  await restore(rehearsal, other, script, `the database ${database}`);
  await runStatements(copy, undumped, signal);
  // Its objects were created in single-user mode, and so have the OIDs of built-in ones.
  if (database === AGENT_DATABASE) return [];
  const versions = { from: old.version.major, to: target.provider.version.major, keepsFiles: true };
  return [
    ...compareOperators(operators, await readOperatorUses(copy, signal)),
    ...(await findOutdatedLexemes(original, versions, signal)),
    ...compareUnchanged(before, after, await readDatabaseFacts(copy, false, signal)),
  ];
}

/** A database's dump may name roles that were created after the dump of the roles. */
async function addNewRoles({ original, scratch, signal }: Rehearsal): Promise<void> {
  const sql = `SELECT rolname, format('SELECT binary_upgrade_set_next_pg_authid_oid(%s); CREATE ROLE %I', oid, rolname)
    FROM pg_roles WHERE oid >= 16384`;
  const known = new Set(await queryColumn(scratch, 'SELECT rolname FROM pg_roles', signal));
  for (const { rolname, format } of await runStatements<'rolname' | 'format'>(original, [sql], signal))
    if (!known.has(rolname)) await runStatements(scratch, [format], signal);
}

/** Clients go on working, so only the objects that were the same before and after the dump are compared. */
function compareUnchanged(before: ObjectFacts, after: ObjectFacts, copy: ObjectFacts): readonly CopyDifference[] {
  const select = (facts: ObjectFacts): ObjectFacts =>
    new Map(
      [...facts].filter(
        ([name]) => before.has(name) && isDeepStrictEqual(new Set(before.get(name)), new Set(after.get(name))),
      ),
    );
  return compareCopy(select(before), select(copy));
}

async function dump(
  { programs, signal }: Rehearsal,
  program: 'pg_dump' | 'pg_dumpall',
  from: Endpoint,
  args: readonly string[],
): Promise<Buffer> {
  // The programs do not try the endpoint's fallbacks.
  const options = { timeoutMs: START_TIMEOUT_MS, signal };
  const login = await withConnection({ ...from, protocol: 'sql' }, options, async connection => connection.login);
  for (let attempt = 1; ; attempt++) {
    try {
      return await programs.dumpBytes(program, { ...from, ...login }, args);
    } catch (error) {
      if (attempt === MAX_DUMP_ATTEMPTS || signal.aborted)
        throw new Error(
          `the rehearsal cannot read the database ${login.database}: ${(error as Error).message.slice(0, 500)}`,
          { cause: error },
        );
    }
  }
}

async function restore({ programs, target }: Rehearsal, to: Endpoint, script: Buffer, subject: string): Promise<void> {
  await programs.runScript(to, script, ['--file=-', '--set=VERBOSITY=terse']).catch(({ message }: Error) => {
    const [, line = '0', reason = message] =
      /psql:<stdin>:(\d+): ERROR: (.*?)(?: at character \d+)?$/.exec(message) ?? [];
    const heading = script
      .toString()
      .split('\n', Number(line))
      .findLast(text => /^-- (Name: |User Config )/.test(text));
    const object = heading
      ?.replace(/^-- Name: (.*); Type: (.*); Schema: (.*); Owner.*/, '$2 $3.$1')
      .replace(' -.', ' ')
      .replace('-- User Config', 'a setting of');
    throw new Error(
      `PostgreSQL ${target.provider.version.major} cannot restore ${object ? `${object} in ` : ''}${subject}: ${reason}. Change or remove that first`,
    );
  });
}

/** If this process is killed, `removeMemberDirectory` of the target ends the server. */
async function withScratchServer<T>(
  { target, oldDataDirectory, installUser, signal }: PgUpgradeOptions,
  format: DataDirectoryFormat,
  use: (scratch: Endpoint) => Promise<T>,
): Promise<T> {
  const { provider, account, settings } = target;
  const paths = { ...target.paths, dataDirectory: stagingDirectoryPath(target.paths) };
  await initializeUpgradeTarget({ ...target, paths }, format);
  await copyConfigurationToTarget({ ...target, paths }, oldDataDirectory);
  return await withPrivateSocket(account, async (host, serverOptions) => {
    // A login trigger may depend on rows.
    const triggers = provider.version.major >= 17 ? ['event_triggers=off'] : [];
    const own = [...SCRATCH_SETTINGS, ...triggers, `unix_socket_directories=${host}`, `port=${settings.port}`];
    const args = ['-b', ...serverOptions, ...own.flatMap(setting => ['-c', setting])];
    const postmaster = await spawnPostmaster(provider, account, paths, args);
    try {
      const scratch = { host, port: settings.port, user: installUser, password: '', database: 'template1' };
      const exit = new AbortController();
      void postmaster.exited.then(() => exit.abort());
      const wait = { intervalMs: 50, timeoutMs: START_TIMEOUT_MS, signal: AbortSignal.any([signal, exit.signal]) };
      if (!(await pollUntil(() => runStatements(scratch, []).catch(() => null), wait).catch(() => null)))
        throw new Error(`PostgreSQL ${provider.version.major} does not start: ${await readLogTail(paths.logFile, 0)}`);
      return await use(scratch);
    } finally {
      await shutDownPostmaster(postmaster);
      await rm(paths.dataDirectory, { recursive: true, force: true });
    }
  });
}
