// Defines the commands for a cluster in a local directory: starting, stopping, destroying and point-in-time restore.

import { type Command, Option } from 'commander';
import {
  BACKUP_OPTION,
  type DefineCommand,
  DRY_RUN_OPTION,
  FROM_PLAIN_OPTION,
  hideRemoteClusterOptions,
  YES_OPTION,
} from './define.ts';
import { addSettingFlags, ROUTER_FLAGS } from './setting-flags.ts';

/** Adds the flags that `up` and `run` share. */
function addSettingOptions(command: Command): Command {
  return addSettingFlags(command, {
    ...ROUTER_FLAGS,
    memberPort: 'port',
    socketDir: 'dir',
    user: 'name',
    password: 'password',
    database: 'name',
    init: 'dir',
    replicas: 'count',
    durability: 'mode',
    postgresMajor: 'major',
    provider: 'name',
    binDir: 'dir',
    binaryCheck: 'mode',
    locale: 'name',
    memory: 'size',
  }).option('--config <file>', 'configuration file (default: understudy.yaml, if there is one)');
}

/** Adds `up`, `run`, `down` and `destroy`. */
export function addLifecycleCommands(program: Command, define: DefineCommand): void {
  const up = addSettingOptions(
    define(program, 'up', 'Create a cluster, or start the existing one.', () => import('../commands/up.ts')),
  );
  addSettingFlags(up, {
    'standby.of': 'conninfo',
    'standby.secrets': 'file',
    'standby.passwordFile': 'file',
    'backups.to': 'place',
    'backups.keyFile': 'file',
  })
    .option(
      '--from <place>',
      'create the cluster as a copy of a running server (postgresql://user@host:port/database), or from an archive (the --backups-to of another cluster, or a single backup)',
    )
    .option(
      '--follow',
      'with --from postgresql://…: keep following that server until `understudy cluster finish-import`',
    )
    .option(
      '--access-rules <file>',
      "with --from postgresql://…: the cluster's access rules, in place of that server's pg_hba.conf, or none",
    )
    .option(
      '--trust-owners',
      'with --from postgresql://…: let a logical copy run the functions of ordinary roles as the superuser',
    )
    .option(
      '--at <time>',
      "the moment in the archive: '2026-12-17 15:04:05', 10m-ago, an LSN, a backup's ID (default: the newest)",
    )
    .option(...FROM_PLAIN_OPTION)
    .option(...BACKUP_OPTION)
    .option('--claim-archive', 'after the data directory was moved: continue its archive from the new place')
    .addOption(new Option('--fork-of <dir>').hideHelp())
    .option('--detach', 'return when the cluster is healthy, and leave it running')
    .addOption(new Option('--background').hideHelp())
    .addOption(new Option('--temporary').hideHelp());
  hideRemoteClusterOptions(up);
  addSettingOptions(
    define(
      program,
      'run',
      'Run a command with DATABASE_URL set. A cluster that is not running is started, and stopped afterwards.',
      () => import('../commands/run.ts'),
    ),
  ).argument('<command...>', 'the command and its arguments, after --');
  hideRemoteClusterOptions(
    define(program, 'down', 'Stop the cluster cleanly.', () => import('../commands/down.ts')).option(...DRY_RUN_OPTION),
  );
  hideRemoteClusterOptions(
    define(program, 'destroy', 'Stop the cluster and delete all its data.', () => import('../commands/destroy.ts'))
      .option('--yes', 'really delete')
      .option(...DRY_RUN_OPTION),
  );
}

/** Adds `restore` and `fork`, which need a cluster with an archive. */
export function addRestoreCommands(program: Command, define: DefineCommand): void {
  const timeHelp = `
TIME is one of
  '2026-12-17 15:04:05'    local time; add Z for UTC, or an offset such as +01:00
  10m-ago                  also 30s-ago, 2h-ago, 1d-ago
  20261201T023000.000Z     the end of the base backup with this ID
  0/3000060                a position in the WAL
  latest                   everything in the archive

The result has everything that was committed by then, and nothing that was committed later.`;
  const restore = define(
    program,
    'restore',
    'Restore the cluster to an earlier point in time. Asks before it changes anything, and keeps the current data.',
    () => import('../commands/restore.ts'),
  )
    .option('--to <time>', 'the moment to go back to')
    .option('--before <statement>', "the moment before a table was dropped: --before 'drop table orders'")
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION)
    .addHelpText(
      'after',
      `${timeHelp}

Not sure when it happened? Look first. This does not touch the cluster:
  understudy fork --at 10m-ago

The command restores the earlier data next to the cluster, which keeps running. Then it tells you what
would be undone, and asks. Only if you say yes does the cluster stop, switch to the earlier data and start
again. The current data is kept, and the command says where.`,
    );
  const fork = define(
    program,
    'fork',
    'Make a copy of the cluster as it was at an earlier moment, to look at it or to try things.',
    () => import('../commands/fork.ts'),
  )
    .option('--at <time>', 'the moment (default: the newest)', 'latest')
    .option('--into <dir>', 'directory of the copy (default: next to the cluster)')
    .addHelpText(
      'after',
      `${timeHelp}\n\nThe copy has the cluster's PostgreSQL version and settings, and its own ports and passwords. Its background\nworkers, scheduled jobs, subscriptions and archiving are off, so that it does not affect the cluster.`,
    );
  restore.option('--config <file>', "on several machines: the configuration file of the primary's member");
  fork.option('--config <file>', "on several machines: the configuration file of this machine's member");
  for (const command of [restore, fork]) hideRemoteClusterOptions(command.option(...BACKUP_OPTION));
}
