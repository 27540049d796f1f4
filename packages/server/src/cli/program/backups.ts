// Defines the `backup` subcommands and their flags.

import type { Command } from 'commander';
import { type DefineCommand, DRY_RUN_OPTION, hideClusterSelectionOptions } from './define.ts';

export function addBackupCommands(program: Command, define: DefineCommand): void {
  const backup = program
    .command('backup')
    .description('Create, list and verify backups. `up --from-backup` creates a cluster from one.');
  const intoOption = ['--into <dir>', 'directory that holds the backups (default: ./understudy-backups)'] as const;
  define(
    backup,
    'create',
    'Copy the running primary, with the WAL that the copy needs, and check every file.',
    () => import('../commands/backup/create.ts'),
  )
    .option(...intoOption)
    .option(...DRY_RUN_OPTION);
  define(backup, 'list', 'Show the backups, oldest first.', () => import('../commands/backup/list.ts')).option(
    ...intoOption,
  );
  define(
    backup,
    'verify',
    'Check every file of a backup against its manifest.',
    () => import('../commands/backup/verify.ts'),
  ).argument('<backup>', 'directory of the backup');
  for (const command of backup.commands) if (command.name() !== 'create') hideClusterSelectionOptions(command);
}
