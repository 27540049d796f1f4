// `understudy psql`: runs psql against the router or a member, or the built-in SQL client if there is no psql.

import type { ExitCode } from '@understudy/core/cluster';
import { isAccessedAsRoot } from '@understudy/os';
import { inspectClusterDirectory } from '../../cluster-dir/directory.ts';
import type { ApiClient, SqlTargetOptions } from '../client/api-client.ts';
import { parseConnectionUrl, runConnectedProgram } from '../client/run-program.ts';
import { connectToApi, createLocalClient, findLocalCluster, findRemoteUrl } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { findPsql } from '../sql/find-psql.ts';

export interface PsqlOptions extends CommonCliOptions, SqlTargetOptions {
  readonly builtIn?: boolean;
  readonly args: readonly string[];
}

/** Returns psql's exit code: 0 success, 1 fatal error, 2 connection lost, 3 script failed. */
export async function run(context: CommandContext, options: PsqlOptions): Promise<ExitCode> {
  const cluster = findRemoteUrl(context, options) ? null : await findLocalCluster(context, options, 'psql');
  const api = cluster ? createLocalClient(cluster) : await connectToApi(context, options, 'psql');
  const url = await api.connectionUrlOf(options, 'psql');
  const directory = cluster && (await inspectClusterDirectory(cluster.paths));
  const marker = directory?.kind === 'ours' ? directory.marker : null;
  const major = marker?.major ?? (await fetchServerMajor(api));
  // Root must not run a program that a service's account has named.
  const isMarkerTrusted = cluster && (process.getuid?.() !== 0 || (await isAccessedAsRoot(cluster.paths.marker)));
  const psql = options.builtIn
    ? null
    : await findPsql(isMarkerTrusted ? marker : null, major, context.env['PATH'] ?? '');
  if (psql === null) {
    const { runSqlClient } = await import('../sql/client.ts');
    return (await runSqlClient(parseConnectionUrl(url), options.args, context.cwd)) as ExitCode;
  }
  if (psql.major < major && context.terminal.errIsTty)
    context.terminal.err(`psql ${psql.major} is older than PostgreSQL ${major}, so commands such as \\l may fail.\n`);
  return await runConnectedProgram(context, url, [psql.path, ...options.args]);
}

async function fetchServerMajor(api: ApiClient): Promise<number> {
  return Math.max(0, ...(await api.status()).members.map(({ version = '0' }) => Number.parseInt(version, 10)));
}
