// Defines the `backup` subcommands and their flags.

import type { Command } from 'commander';
import { type DefineCommand, DRY_RUN_OPTION, hideRemoteClusterOptions, YES_OPTION } from './define.ts';
import { addSettingFlags } from './setting-flags.ts';

export function addBackupCommands(program: Command, define: DefineCommand): void {
  const backup = program
    .command('backup')
    .description('Create, list, verify and delete backups. `up --from` creates a cluster from one.');
  const defaultPlace = "(default: the cluster's archive, or ./understudy-backups if it has none)";
  const placeArgument = [
    '[place]',
    `an archive, or a directory or bucket with single backups ${defaultPlace}`,
  ] as const;
  define(
    backup,
    'create',
    'Copy the running primary, with the WAL that the copy needs, and check every file.',
    () => import('../commands/backup/create.ts'),
  )
    .option('--into <place>', `make a single backup in this directory or s3://bucket/prefix ${defaultPlace}`)
    .option(...DRY_RUN_OPTION);
  define(
    backup,
    'list',
    'Show the base backups and their states, oldest first.',
    () => import('../commands/backup/list.ts'),
  ).argument(...placeArgument);
  define(
    backup,
    'verify',
    'Check that no base backup or WAL file is missing or damaged.',
    () => import('../commands/backup/verify.ts'),
  ).argument(...placeArgument);
  define(
    backup,
    'delete',
    'Delete one backup, unless a moment within `backups.keep` needs it.',
    () => import('../commands/backup/delete.ts'),
  )
    .argument('<id>', 'an ID from `understudy backup list`')
    .argument(...placeArgument)
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  for (const command of backup.commands) addSettingFlags(command, { 'backups.keyFile': 'file' });
  for (const command of backup.commands) if (command.name() !== 'create') hideRemoteClusterOptions(command);
}
