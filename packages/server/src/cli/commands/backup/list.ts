// `understudy backup list`: prints the backups in a directory, oldest first.

import { existsSync, readdirSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { type BackupMetadata, readBackupMetadata } from '../../../postgres/index.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { type BackupCommandOptions, DEFAULT_BACKUP_DIRECTORY } from './options.ts';

interface ListedBackup extends BackupMetadata {
  readonly directory: string;
}

export async function run(context: CommandContext, options: BackupCommandOptions): Promise<ExitCode> {
  const backupsDirectory = resolve(context.cwd, options.into ?? DEFAULT_BACKUP_DIRECTORY);
  const backups = (await findBackups(backupsDirectory)).toSorted((a, b) => a.takenAtMs - b.takenAtMs);
  if (options.json) context.terminal.out(`${JSON.stringify({ backups })}\n`);
  else if (backups.length === 0)
    context.terminal.err(`There is no backup in ${backupsDirectory}. \`understudy backup create\` creates one.\n`);
  else context.terminal.out(backups.map(formatBackupLine).join(''));
  return EXIT_CODES.ok;
}

async function findBackups(backupsDirectory: string): Promise<readonly ListedBackup[]> {
  if (!existsSync(backupsDirectory)) return [];
  const subdirectories = readdirSync(backupsDirectory, { withFileTypes: true }).filter(entry => entry.isDirectory());
  const pendingReads = subdirectories.map(async ({ name }) => {
    const directory = join(backupsDirectory, name);
    return await readBackupMetadata(directory).then(
      metadata => ({ directory, ...metadata }),
      () => null,
    );
  });
  return (await Promise.all(pendingReads)).filter(backup => backup !== null);
}

function formatBackupLine({
  directory,
  takenAtMs,
  bytes,
  cluster,
  serverVersion,
  timeline,
  startLsn,
}: ListedBackup): string {
  const takenAt = new Date(takenAtMs).toISOString().replace('T', ' ').slice(0, 19);
  return `${takenAt} UTC  ${formatBytes(bytes).padStart(9)}  ${cluster}, PostgreSQL ${serverVersion}, timeline ${timeline} from ${startLsn}  ${directory}\n`;
}
