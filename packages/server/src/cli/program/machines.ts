// Defines the commands for multi-machine clusters: the long-running `member` and `proxy` services, and the commands
// that set up the machines.

import { type Command } from 'commander';
import type { MachineCommandOptions } from '../commands/machine/steps.ts';
import type { CommonCliOptions } from '../context/command-context.ts';
import {
  BACKUP_OPTION,
  type CommandLoader,
  createOperationLoader,
  type DefineCommand,
  DRY_RUN_OPTION,
  FROM_PLAIN_OPTION,
  hideClusterSelectionOptions,
  YES_OPTION,
} from './define.ts';
import { addSettingFlags, ROUTER_FLAGS } from './setting-flags.ts';

/** Adds `member`, `proxy`, `init` and `machine`. */
export function addMultiMachineCommands(program: Command, define: DefineCommand): void {
  const defineService = (
    name: 'member' | 'proxy',
    description: string,
    load: CommandLoader<CommonCliOptions>,
  ): Command => {
    const command = define(program, name, description, load).option(
      '--config <file>',
      'its configuration file; see `understudy config example`',
    );
    for (const option of command.options) if (option.long !== '--config') option.hidden = true;
    return command;
  };
  defineService(
    'member',
    'Run a member of a cluster on several machines: PostgreSQL with its agent, and the API.',
    () => import('../commands/member.ts'),
  );
  const proxy = defineService(
    'proxy',
    'Run a proxy for a cluster on several machines, or for PostgreSQL servers that Understudy does not manage.',
    () => import('../commands/proxy.ts'),
  )
    .option(
      '--servers <urls>',
      'comma-separated postgresql:// URLs or HOST:PORT addresses of a primary and its replicas, in any order (or UNDERSTUDY_SERVERS)',
    )
    .option(
      '--patroni <addresses>',
      'comma-separated addresses or https:// URLs of the REST API of a Patroni cluster, instead of --servers',
    )
    .option(
      '--router-user <role>',
      'role that the proxy itself uses on the servers (default: that of the URLs, or understudy_router); its password may go into UNDERSTUDY_ROUTER_PASSWORD',
    )
    .option('--router-database <name>', 'database that this role connects to (default: that of the URLs, or postgres)')
    .option(
      '--users <file>',
      'file with the roles that may log in, one on each line: "role" "password" (default: all roles if the proxy may read their passwords, else its own)',
    );
  addSettingFlags(proxy, ROUTER_FLAGS).option(
    '--setup-sql',
    'print the SQL that creates the role for the proxy, and exit',
  );
  const init = define(
    program,
    'init',
    'Write the configuration, certificates and secrets for a cluster on several machines.',
    () => import('../commands/init.ts'),
  )
    .option('--machines <addresses>', 'comma-separated addresses of machines that each run etcd, a member and a proxy')
    .option('--etcd <addresses>', 'addresses of the nodes of etcd (default: the machines)')
    .option('--members <addresses>', 'addresses of the members (default: the machines)')
    .option('--proxies <addresses>', 'addresses of the proxies (default: the machines)')
    .option('--cluster <name>', 'name of the cluster (default: main, or as before)')
    .option('--out <dir>', 'directory to write into', './understudy-machines')
    .option('--data-dir <dir>', 'where data goes on each machine (default: /var/lib/understudy, or as before)')
    .option(
      '--provider <name>',
      'where PostgreSQL comes from: auto, system, conda or embedded (default: auto, or as before)',
    )
    .option('--postgres <major>', 'major version of PostgreSQL (default: that of the server to copy, or as before)')
    .option(
      '--superuser <role>',
      'superuser of the cluster (default: postgres, unless that is an ordinary role of the server to copy)',
    )
    .option('--renew', 'keep the certificate authority and the secrets, and issue new certificates')
    .option('--rotate', "like --renew, and also create a new token and new passwords for the cluster's own roles")
    .option(
      '--rotate-all',
      'like --rotate, and also create a new password for the superuser, which applications may be using',
    )
    .option(
      '--from <source>',
      'start the new cluster with the data of a running server (postgresql://…) or of an archive (a directory on the first member, or s3://bucket/prefix)',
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
    .option('--at <time>', 'with --from: the moment to restore, such as 10m-ago (default: latest)')
    .option(...FROM_PLAIN_OPTION)
    .option(...BACKUP_OPTION);
  hideClusterSelectionOptions(init);
  addMachineSubcommands(program, define);
}

/** Adds the `machine` subcommands. Root runs them on the machine concerned, except for `move`. */
function addMachineSubcommands(program: Command, define: DefineCommand): void {
  const machine = program
    .command('machine')
    .description('Add this machine to its cluster, remove it, move a member, or check etcd.');
  const defineSubcommand = (name: string, description: string, load: CommandLoader<MachineCommandOptions>): Command => {
    const command = define(machine, name, description, load).option(
      '--files <dir>',
      'directory with the files that `understudy init` wrote for this machine',
      '/etc/understudy',
    );
    hideClusterSelectionOptions(command);
    return command;
  };
  defineSubcommand(
    'join',
    'Add this machine to its cluster: start etcd, the member and the proxy that its files describe. Safe to run again.',
    () => import('../commands/machine/join.ts'),
  ).option(...DRY_RUN_OPTION);
  defineSubcommand(
    'replace',
    'Add this machine in place of a machine with the same names that is permanently gone.',
    () => import('../commands/machine/replace.ts'),
  )
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  defineSubcommand(
    'leave',
    'Remove this machine from its cluster: its member with the data, its etcd node and its proxy.',
    () => import('../commands/machine/leave.ts'),
  )
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  defineSubcommand(
    'recover',
    "Write this member's copy of the cluster's state into a new, empty etcd. No data is touched.",
    () => import('../commands/machine/recover.ts'),
  ).option(...DRY_RUN_OPTION);
  defineSubcommand(
    'status',
    'Show the etcd nodes: which one leads, how large the database is, and what is wrong.',
    () => import('../commands/machine/status.ts'),
  );
  define(
    machine,
    'move',
    'Replace a member with one on another machine, then remove it.',
    createOperationLoader('buildMoveMemberOperation'),
  )
    .argument('<from>', 'the member to replace, e.g. n3')
    .argument('<to>', 'the member that you started on the other machine, e.g. n4')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  hideClusterSelectionOptions(
    define(
      machine,
      'chart-task',
      'Run a task of the Helm chart. Only its pods use this.',
      () => import('../commands/machine/chart-task.ts'),
    ).requiredOption('--task <json>', 'the task, as the chart describes it'),
  );
}
