// `understudy backup create`: takes a verified base backup of a running cluster.

import { join, resolve } from 'node:path';
import { EXIT_CODES, type ExitCode, formatBytes, UnderstudyError } from '@understudy/core/cluster';
import { toBackupError } from '../../../cluster-dir/user-errors.ts';
import { takeBackupToDirectory } from '../../../postgres/index.ts';
import { printPlan } from '../../client/run-operation.ts';
import { connectToApi, resolvePostgresTlsOptions } from '../../client/target.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { type BackupCommandOptions, DEFAULT_BACKUP_DIRECTORY } from './options.ts';

export interface BackupCreateOptions extends BackupCommandOptions {
  readonly dryRun?: boolean;
}

/** Backs up the primary, because only the primary is certain to have every acknowledged commit. */
export async function run(context: CommandContext, options: BackupCreateOptions): Promise<ExitCode> {
  const client = await connectToApi(context, options, 'backup');
  const status = await client.status();
  const url = new URL(await client.connectionUrl('agent'));
  const name = `${status.cluster}-${new Date().toISOString().replaceAll(/[-:]|[.]\d+/g, '')}`;
  const directory = join(resolve(context.cwd, options.into ?? DEFAULT_BACKUP_DIRECTORY), name);
  if (options.dryRun) {
    const { host } = url;
    const steps = [
      `All data of ${status.primary ?? 'the primary'} (${host}) is copied through the replication protocol, with the WAL that the copy needs. The server keeps working.`,
      `The copy goes to ${directory}.unfinished. Every file is checked against PostgreSQL's backup manifest.`,
      `If everything is right, the directory is renamed to ${directory}. Nothing is overwritten.`,
    ];
    return printPlan(context, options, { allowed: true, member: status.primary, steps, refusal: null });
  }
  if (!options.json) context.terminal.err(`Copying ${status.primary ?? 'the primary'}…\n`);
  const tls = await resolvePostgresTlsOptions(context, options, 'backup');
  const endpoint = {
    host: url.hostname.replaceAll(/[[\]]/g, ''),
    port: Number(url.port),
    user: url.username,
    password: url.password,
    tls,
  };
  const metadata = await takeBackupToDirectory(endpoint, status.cluster, directory).catch(
    (error: NodeJS.ErrnoException) => {
      if (error.code === 'EACCES' || error.code === 'ENOSPC')
        throw new UnderstudyError('backup-failed', { why: error.message }, { cause: error });
      throw toBackupError(error, directory);
    },
  );
  const text = `${directory}\n${formatBytes(metadata.bytes)} in ${metadata.files} files of PostgreSQL ${metadata.serverVersion}, every file checked.\n`;
  context.terminal.out(options.json ? `${JSON.stringify({ directory, ...metadata })}\n` : text);
  return EXIT_CODES.ok;
}
