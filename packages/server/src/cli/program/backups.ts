// Defines the `backup` subcommands and their flags.

import type { Command } from 'commander';
import {
  BACKUP_OPTION,
  BEFORE_OPTION,
  type DefineCommand,
  DRY_RUN_OPTION,
  hideRemoteClusterOptions,
  YES_OPTION,
} from './define.ts';
import { addSettingFlags } from './setting-flags.ts';

export function addBackupCommands(program: Command, define: DefineCommand): void {
  const backup = program
    .command('backup')
    .description(
      'Create, list, verify and delete backups, and extract data from them. `up --from` creates a cluster from one.',
    );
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
  define(
    backup,
    'extract',
    'Take one database, or some of its tables, from an earlier moment. The cluster keeps serving, and nothing is overwritten.',
    () => import('../commands/backup/extract.ts'),
  )
    .option('--database <name>', 'the database (default: the one in which the statement of --before ran)')
    .option(
      '--table <name>',
      'a table, as in SQL; may be repeated (default: what --before names, or else the database)',
      (name, others: string[] = []) => [...others, name],
    )
    .option('--at <time>', 'the moment, as for `understudy fork` (default: the newest)')
    .option(...BEFORE_OPTION)
    .option(
      '--as <name>',
      'the new name of the one --table, or else of the database (default: the old one if it is free)',
    )
    .option('--run <file>', 'a psql script that first changes the temporary copy')
    .option('--dump <file>', 'write a dump for pg_restore, and change nothing in the cluster')
    .option('--publish', 'load tables even if a publication would send their rows to subscribers')
    .option('--trust-owners', "load rows as the superuser even if that runs ordinary roles' functions")
    .option('--config <file>', "on several machines: the configuration file of this machine's member")
    .option(...BACKUP_OPTION)
    .option(...DRY_RUN_OPTION);
  for (const command of backup.commands) if (command.name() !== 'create') hideRemoteClusterOptions(command);
}
