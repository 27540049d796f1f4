// Defines `understudy cluster` and its subcommands.

import type { Command } from 'commander';
import {
  createOperationLoader,
  type DefineCommand,
  DRY_RUN_OPTION,
  hideClusterSelectionOptions,
  hideRemoteClusterOptions,
  YES_OPTION,
} from './define.ts';

export function addClusterCommands(program: Command, define: DefineCommand): void {
  const cluster = program
    .command('cluster')
    .description('List, pause, restart and upgrade clusters; finish an import.');
  hideClusterSelectionOptions(
    define(cluster, 'list', 'Show your clusters on this machine.', () => import('../commands/cluster/list.ts')),
  );
  define(
    cluster,
    'history',
    'Show the changes of the primary, oldest first.',
    () => import('../commands/cluster/history.ts'),
  );
  define(
    cluster,
    'pause',
    'Stop all automatic actions, such as failover and repair.',
    createOperationLoader('buildPauseOperation'),
  ).option(...DRY_RUN_OPTION);
  define(cluster, 'resume', 'Allow automatic actions again.', createOperationLoader('buildResumeOperation')).option(
    ...DRY_RUN_OPTION,
  );
  define(
    cluster,
    'restart',
    'Restart the servers whose settings need it, one at a time. The primary is last, after a switchover.',
    createOperationLoader('buildRestartOperation'),
  )
    .argument('[member]', 'restart only this member, e.g. n2')
    .option('--all', 'restart every server')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  define(
    cluster,
    'upgrade',
    'Restart the servers one at a time to use the installed minor version of PostgreSQL, or go to a new major version.',
    () => import('../commands/cluster/upgrade.ts'),
  )
    .option('--allow-downgrade', 'also if the installed minor version is older than the running one')
    .option('--postgres <major>', 'upgrade in place to this major version, with pg_upgrade')
    .option('--provider <name>', 'where the new major version comes from: auto, system or conda (default: auto)')
    .option('--bin-dir <dir>', "the directory of the new major version's programs on every machine")
    .option('--confirm', 'keep the new major version, and delete the data of the old one')
    .option('--rollback', 'go back to the old major version; every write since the upgrade is lost')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  hideRemoteClusterOptions(
    define(
      cluster,
      'finish-import',
      'Finish `up` or `init` with `--from postgresql://… --follow`: take over the last writes of that server, and start the cluster.',
      () => import('../commands/cluster/finish-import.ts'),
    )
      .option('-y, --yes', 'if that server was shut down: confirm that it has not run since')
      .option(
        '--accept-data-loss',
        'if that server is lost or still written to: continue with the data received so far',
      )
      .option(
        '--ignore <name...>',
        'databases or tables (DATABASE.SCHEMA.TABLE) whose last writes may be lost, such as a heartbeat',
      )
      .option('--access-rules <file>', "the cluster's access rules, in place of that server's, or none")
      .option(...DRY_RUN_OPTION),
  );
}
