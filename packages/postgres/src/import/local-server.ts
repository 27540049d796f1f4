// Runs the PostgreSQL server of an import, which only the import connects to.

import { join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { pollUntil, writeFileAtomically } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import type { Endpoint } from '../client/connection.ts';
import type { ServerSpec } from '../config/spec.ts';
import { shutDownPostmaster } from '../datadir/import-streaming.ts';
import { readControlFile } from '../formats/control-file.ts';
import { killLeftoverServer } from '../instance/fence.ts';
import { readLogTail } from '../instance/log-file.ts';
import { attachToPostmaster, findPostmaster, spawnPostmaster } from '../instance/postmaster.ts';
import { runStatements } from './logical/catalog.ts';
import { LOAD_ROLE } from './owner-rights.ts';

const START_TIMEOUT_MS = 120_000;

const SETTINGS = [
  'listen_addresses=127.0.0.1',
  'synchronous_standby_names=',
  // The data directory is synced after the import. A copy that must survive a power cut before that overrides this.
  'fsync=off',
  'archive_mode=off',
  // The source still runs its pg_cron jobs, so they must not run on the copy as well.
  'cron.max_running_jobs=0',
];

/** Stops a server that an earlier, killed import has left running. */
export async function stopLeftoverPostmaster(directory: string): Promise<void> {
  const postmaster = await findPostmaster(directory);
  if (postmaster !== null) await shutDownPostmaster(attachToPostmaster(postmaster));
  await killLeftoverServer(directory);
  // PostgreSQL would not start if the PID in this file belongs to a zombie or, after a reboot, to another process.
  await rm(join(directory, 'postmaster.pid'), { force: true });
}

/**
 * Like {@link withLocalServer}, but the server admits only the import. It has the source's roles and passwords, and the
 * access rules for them are not in force yet.
 */
export async function withImportServer<T>(
  spec: ServerSpec,
  extraSettings: readonly string[],
  signal: AbortSignal,
  use: (target: Endpoint, signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const hbaFile = join(spec.paths.memberDirectory, 'import-hba.conf');
  const rule = `host all ${spec.credentials.superuserRole},${LOAD_ROLE} 127.0.0.1/32 scram-sha-256\n`;
  await writeFileAtomically(spec.account, hbaFile, rule);
  try {
    return await withLocalServer(spec, [...extraSettings, `hba_file=${hbaFile}`], signal, use);
  } finally {
    await rm(hbaFile, { force: true });
  }
}

/**
 * Starts a server on the member's data directory with additional `name=value` settings, calls `use`, and shuts the
 * server down cleanly. `use` gets the superuser's endpoint, and a signal that is also aborted if the server exits.
 * Throws `start-failed`, `clone-failed`, and the errors of `use`.
 */
export async function withLocalServer<T>(
  { provider, account, paths, settings, credentials }: ServerSpec,
  extraSettings: readonly string[],
  signal: AbortSignal,
  use: (target: Endpoint, signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const target = {
    host: '127.0.0.1',
    port: settings.port,
    user: credentials.superuserRole,
    password: credentials.superuser,
  };
  const args = [...SETTINGS, ...extraSettings].flatMap(setting => ['-c', setting]);
  const postmaster = await spawnPostmaster(provider, account, paths, args);
  const exit = new AbortController();
  void postmaster.exited.then(() => exit.abort());
  const workSignal = AbortSignal.any([signal, exit.signal]);
  const errorWithLog = async (code: 'start-failed' | 'clone-failed', message: string): Promise<PostgresError> =>
    new PostgresError(code, message, { detail: await readLogTail(paths.logFile, 0) });
  let result: T;
  try {
    const pollOptions = { intervalMs: 100, timeoutMs: START_TIMEOUT_MS, signal: workSignal };
    if ((await pollUntil(() => runStatements(target, []).catch(() => null), pollOptions)) === null)
      throw await errorWithLog('start-failed', 'PostgreSQL did not start for the copy');
    result = await use(target, workSignal);
  } catch (error) {
    throw exit.signal.aborted ? await errorWithLog('clone-failed', 'the PostgreSQL of the copy has ended') : error;
  } finally {
    await shutDownPostmaster(postmaster);
  }
  // Crash recovery would empty the unlogged tables that have just been copied.
  if ((await readControlFile(paths.dataDirectory)).state !== 'shut-down')
    throw await errorWithLog('clone-failed', 'the PostgreSQL of the copy did not shut down cleanly');
  return result;
}
