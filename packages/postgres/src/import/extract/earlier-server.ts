// Runs the recovered data of an extraction as a server that only the command can reach.

import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { makePrivateDirectory } from '@understudy/os';
import { chmod, mkdtemp, rm, writeFile } from '@understudy/os/fs';
import pg from 'pg';
import type { Endpoint } from '../../client/connection.ts';
import { computeRecoverySettings } from '../../config/recovery-settings.ts';
import type { ServerSpec } from '../../config/spec.ts';
import { withLocalServer } from '../local-server.ts';
import { queryColumn, runStatements } from '../logical/catalog.ts';
import { DumpProgramRunner } from '../logical/dump-programs.ts';
import { buildSuperuserCallsSql } from '../superuser-calls.ts';

/** The two sides of an extraction. Each endpoint has a superuser's login. */
export interface Extraction {
  /** The database in the recovered data. */
  readonly earlier: Endpoint & { readonly database: string };
  /** The running cluster's primary. */
  readonly primary: Endpoint;
  readonly programs: DumpProgramRunner;
  /** A directory of this process that is deleted afterwards. */
  readonly scratchDirectory: string;
  /** True if the load may run the functions of ordinary roles as the superuser. */
  readonly trustsOwners: boolean;
  readonly signal: AbortSignal;
}

export const refuse = (why: string, advice: string): UnderstudyError =>
  new UnderstudyError('extract-refused', { why, advice });

/** Calls `use` while a server runs on the data. It has no TCP port. Throws like `withLocalServer`. */
export async function withEarlierServer<T>(
  spec: ServerSpec,
  programDirectory: string,
  signal: AbortSignal,
  use: (server: Pick<Extraction, 'programs' | 'scratchDirectory' | 'signal'>, endpoint: Endpoint) => Promise<T>,
): Promise<T> {
  // The member's directory may be too long for the path of a socket.
  const scratchDirectory = await mkdtemp(join(tmpdir(), 'understudy-extract-'));
  try {
    const [sockets, hbaFile] = [join(scratchDirectory, 'socket'), join(scratchDirectory, 'pg_hba.conf')];
    await writeFile(hbaFile, 'local all all trust\n');
    for (const [path, mode] of [
      [hbaFile, 0o644],
      [scratchDirectory, 0o711],
    ] as const)
      await chmod(path, mode);
    await makePrivateDirectory(spec.account, sockets);
    const settings = [
      ...(await computeRecoverySettings(spec, spec.paths.dataDirectory)),
      'listen_addresses=',
      `unix_socket_directories=${sockets}`,
      `hba_file=${hbaFile}`,
      'ssl=off',
      'autovacuum=off',
      // The server shares this machine with a member.
      'shared_buffers=128MB',
      'huge_pages=off',
      // Event triggers, also those for logins, must not interfere with the preparation of the dump.
      'session_replication_role=replica',
    ];
    const run = async (endpoint: Endpoint, serverSignal: AbortSignal): Promise<T> => {
      await rollBackPreparedTransactions(endpoint, serverSignal);
      const programs = new DumpProgramRunner(programDirectory, serverSignal);
      return await use({ programs, scratchDirectory, signal: serverSignal }, endpoint);
    };
    return await withLocalServer(spec, settings, signal, run, { host: sockets });
  } finally {
    await rm(scratchDirectory, { recursive: true, force: true });
  }
}

/** They had not committed at that moment, and pg_dump would wait for their locks for ever. */
async function rollBackPreparedTransactions(endpoint: Endpoint, signal: AbortSignal): Promise<void> {
  const sql = "SELECT database, format('ROLLBACK PREPARED %L', gid) AS statement FROM pg_prepared_xacts";
  for (const { database, statement } of await runStatements<'database' | 'statement'>(endpoint, [sql], signal))
    await runStatements({ ...endpoint, database }, [statement], signal);
}

/** Runs a psql script on the earlier data, as on an ordinary server. Throws `clone-failed` with psql's error. */
export async function runUserScript({ earlier, programs, signal }: Extraction, script: Buffer): Promise<void> {
  // A foreign table leads to another server, which the script must not change. Without a handler, it cannot be used.
  const restoreHandlers = await queryColumn(
    earlier,
    "SELECT format('UPDATE pg_foreign_data_wrapper SET fdwhandler = %s WHERE oid = %s', fdwhandler, oid) FROM pg_foreign_data_wrapper",
    signal,
  );
  await runStatements(earlier, ['UPDATE pg_foreign_data_wrapper SET fdwhandler = 0'], signal);
  // Without the COMMIT, a script that forgets its own would be undone in silence, and the dump would not be masked.
  await programs.runScript(earlier, script, ['-c', 'SET session_replication_role = origin', '-f', '-', '-c', 'COMMIT']);
  await runStatements(earlier, restoreHandlers, signal);
}

const MAX_NAMED_CALLS = 10;

/** Throws `extract-refused` if loading the objects with these keys, or else all, could make their owner a superuser. */
export async function requireSafeDefinitions(extraction: Extraction, keys: ReadonlySet<string> | null): Promise<void> {
  if (extraction.trustsOwners) return;
  const statements = ['SET jit = off', buildSuperuserCallsSql('superuser')];
  const calls = (await runStatements<'description' | 'key'>(extraction.earlier, statements, extraction.signal))
    .filter(({ key }) => keys?.has(key) ?? true)
    .map(({ description }) => description);
  if (calls.length > 0)
    throw refuse(
      `loading would run these functions of ordinary roles as the superuser: ${calls.slice(0, MAX_NAMED_CALLS).join('; ')}`,
      'Add --trust-owners if you trust their owners, or use --dump.',
    );
}

/**
 * Returns the roles that no longer exist, of those that the earlier objects with these keys, or else all, belong to or
 * name. They must be created again, because another owner would change what a function or policy may do.
 */
export async function listMissingRoles(
  { earlier, primary, signal }: Extraction,
  keys: ReadonlySet<string> | null,
): Promise<readonly string[]> {
  const sql = `WITH d AS (SELECT oid FROM pg_database WHERE datname = current_database())
    SELECT pg_get_userbyid(refobjid) AS role, classid::oid || ' ' || objid AS key FROM pg_shdepend
      WHERE refclassid = 'pg_authid'::regclass AND (dbid IN (TABLE d) OR classid = 'pg_database'::regclass AND objid IN (TABLE d))
    UNION SELECT pg_get_userbyid(setrole), '' FROM pg_db_role_setting WHERE setrole <> 0 AND setdatabase IN (TABLE d)`;
  const needed = (await runStatements<'role' | 'key'>(earlier, [sql], signal)).filter(
    ({ key }) => keys?.has(key) ?? true,
  );
  const present = await queryColumn(primary, 'SELECT rolname FROM pg_roles', signal);
  return [...new Set(needed.map(({ role }) => role)).difference(new Set(present))];
}

export const formatCreateRole = (role: string): string => `CREATE ROLE ${pg.escapeIdentifier(role)} NOLOGIN`;

/** Lists the unlogged tables with these OIDs, or else all. A recovery empties them. */
export const listUnloggedTables = (
  { earlier, signal }: Extraction,
  oids: readonly string[] | null,
): Promise<readonly string[]> =>
  queryColumn(
    earlier,
    `SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'${oids ? ` AND oid = ANY ('{${oids}}')` : ''} ORDER BY oid`,
    signal,
  );
