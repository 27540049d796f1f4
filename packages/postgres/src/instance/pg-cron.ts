// Lets pg_cron run its jobs on whichever member is the primary.
//
// For each job, pg_cron connects with libpq to the job's `nodename` and `nodeport`. It takes them from `cron.host` and
// the server's port when the job is scheduled. Members set `cron.host` to an empty name, for which libpq uses the
// postmaster's PGHOST. That is a directory in which the port of every member leads to this member's own socket.

import { basename, join } from 'node:path';
import { preloadsPgCron } from '@understudy/core/import';
import { errnoOf, makePrivateDirectory } from '@understudy/os';
import { rm, symlink } from '@understudy/os/fs';
import pg from 'pg';
import { type Connection, type Endpoint, withConnection } from '../client/connection.ts';
import { socketPath } from '../client/unix-socket.ts';
import { readMemberConfiguration } from '../config/member-configuration.ts';
import type { ServerSpec } from '../config/spec.ts';

/**
 * Creates `MemberPaths.cronDirectory` if the server is about to preload pg_cron, and otherwise removes it. Returns
 * additional arguments for the postmaster. Throws file system errors.
 */
export async function prepareCronDirectory(spec: ServerSpec): Promise<readonly string[]> {
  const { account, paths, settings } = spec;
  await rm(paths.cronDirectory, { recursive: true, force: true });
  const configuration = await readMemberConfiguration(paths.dataDirectory).catch(() => null);
  // PostgreSQL reports a file that cannot be read.
  if (!preloadsPgCron(configuration?.settings['shared_preload_libraries'])) return [];
  // The path is too long for a socket, and over TCP a job would need a password.
  if (socketPath(paths.cronDirectory, settings.port) === null) return ['-c', 'cron.use_background_workers=on'];
  await makePrivateDirectory(account, paths.cronDirectory);
  await linkCronPorts(spec, [settings.port]);
  return ['-c', 'unix_socket_permissions=0700'];
}

/**
 * Returns true if the configuration is that of an earlier version of Understudy, which turned background workers on.
 * Every job has then run on the primary, whatever its address.
 */
export async function hasForcedCronWorkers(dataDirectory: string): Promise<boolean> {
  const settings = (await readMemberConfiguration(dataDirectory).catch(() => null))?.settings ?? {};
  return settings['cron.use_background_workers'] === 'on' && !('cron.host' in settings);
}

/** Makes these ports lead to the server's socket, if it was started with the directory. Throws file system errors. */
export async function linkCronPorts({ paths, settings }: ServerSpec, ports: readonly number[]): Promise<void> {
  const own = socketPath(paths.cronDirectory, settings.port);
  if (own === null) return;
  for (const port of ports)
    await symlink(join('..', basename(own)), socketPath(paths.cronDirectory, port)!).catch((error: unknown) => {
      if (errnoOf(error) !== 'EEXIST' && errnoOf(error) !== 'ENOENT') throw error;
    });
}

/** Returns the database with pg_cron's jobs, or null if the server has not preloaded it. Throws connection errors. */
export async function readCronDatabase(connection: Connection): Promise<string | null> {
  const [row] = await connection.queryRows<'setting'>(
    "SELECT setting FROM pg_settings WHERE name = 'cron.database_name'",
  );
  return row?.setting ?? null;
}

const HAS_JOBS_SQL = "SELECT FROM pg_extension WHERE extname = 'pg_cron'";
/** The owner of the table could make a superuser's UPDATE run any code. */
const IS_TRUSTED_SQL = `SELECT FROM pg_class c JOIN pg_roles r ON r.oid = relowner
  WHERE c.oid = 'cron.job'::regclass AND rolsuper AND relkind = 'r'`;
/** True on a server that such a version has started. */
const LEAVES_BACKGROUND_WORKERS_SQL = `(SELECT setting = 'on' AND pending_restart FROM pg_settings
  WHERE name = 'cron.use_background_workers')`;

/**
 * The jobs that belong to this cluster although they have no member's port.
 *
 * - `none`: only a user can have given a job another port, and means the local server with that port.
 * - `unnamed`: on a new primary, a job with the empty name may have the port of a former member.
 * - `local`: after `hasForcedCronWorkers`, so may any job for a member's machine.
 */
export type StrayCronJobs = 'none' | 'unnamed' | 'local';

/**
 * Gives the empty name and the primary's port to the jobs that name a member. Jobs for other servers keep their
 * address. Needs a superuser's endpoint in pg_cron's database. Throws connection errors and `query-failed`.
 */
export async function redirectCronJobs(
  primary: Endpoint,
  members: readonly { readonly host: string; readonly port: number }[],
  strays: StrayCronJobs,
  timeoutMs: number,
): Promise<void> {
  const isOnMachineOf = (host: string): string =>
    `(nodename IN ('', 'localhost', '127.0.0.1', '::1', ${pg.escapeLiteral(host)}) OR nodename LIKE '/%')`;
  const wereLocal = `${strays === 'local'} OR ${LEAVES_BACKGROUND_WORKERS_SQL}`;
  const isOwn = [
    ...members.map(({ host, port }) => `${isOnMachineOf(host)} AND (nodeport = ${port} OR ${wereLocal})`),
    `nodename = '' AND ${strays !== 'none'}`,
  ].join(' OR ');
  const needsChange = `(nodename, nodeport) <> ('', ${primary.port}) AND (nodename = '' OR ${isOwn})`;
  await withConnection(primary, { timeoutMs }, async connection => {
    if ((await connection.queryRows(HAS_JOBS_SQL)).length === 0) return;
    // The change need not wait for a standby, because the next primary repeats it. It fires no trigger of a user.
    await connection.query(`BEGIN READ WRITE; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '1s';
      SET LOCAL session_replication_role = replica; LOCK cron.job IN ACCESS SHARE MODE`);
    if ((await connection.queryRows(IS_TRUSTED_SQL)).length === 0) throw new Error('no superuser owns cron.job');
    if ((await connection.queryRows(`SELECT FROM cron.job WHERE ${needsChange} LIMIT 1`)).length === 0) return;
    // The scheduler learns of the change from this trigger.
    await connection.query(`ALTER TABLE cron.job ENABLE ALWAYS TRIGGER cron_job_cache_invalidate;
      UPDATE cron.job SET nodename = CASE WHEN ${isOwn} THEN '' ELSE 'localhost' END,
        nodeport = CASE WHEN ${isOwn} THEN ${primary.port} ELSE nodeport END WHERE ${needsChange};
      ALTER TABLE cron.job ENABLE TRIGGER cron_job_cache_invalidate; COMMIT`);
  });
}
