// Defines the commands that change a running cluster, on one machine or on several.

import type { Command } from 'commander';
import type { CliOperation, OperationCliOptions } from '../client/run-operation.ts';
import { type CommandLoader, type DefineCommand, DRY_RUN_OPTION } from './define.ts';

export function addOperationCommands(program: Command, define: DefineCommand): void {
  const yesHelp = 'do not ask';
  const replica = program.command('replica').description('Add, rebuild or remove a replica.');
  define(
    replica,
    'add',
    'Add a replica. The primary keeps working while it is copied.',
    createOperationLoader('buildAddReplicaOperation'),
  )
    .option('--follows <id>', 'make a cascading replica, which streams from this member instead of the primary')
    .option('--delay <time>', 'make a delayed replica, which applies each change this much later, e.g. 1h')
    .option(...DRY_RUN_OPTION);
  define(replica, 'remove', 'Remove a replica and its data.', createOperationLoader('buildRemoveReplicaOperation'))
    .argument('<id>', 'the member, e.g. n3')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    replica,
    'rebuild',
    "Replace a replica's data with a new copy of the primary's.",
    createOperationLoader('buildRebuildReplicaOperation'),
  )
    .argument('<id>', 'the member, e.g. n3')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'switchover',
    'Make another member the primary. Clients wait for a moment.',
    createOperationLoader('buildSwitchoverOperation'),
  )
    .option('--to <id>', 'the new primary (default: the best replica)')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'failover',
    'Promote a replica now, even if the primary does not respond.',
    createOperationLoader('buildFailoverOperation'),
  )
    .option('--to <id>', 'the new primary (default: the replica with the newest data)')
    .option('--accept-data-loss', 'promote even if acknowledged writes would be lost')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'restart',
    'Restart the servers whose settings need it, one at a time. The primary is last, after a switchover.',
    createOperationLoader('buildRestartOperation'),
  )
    .argument('[member]', 'restart only this member, e.g. n2')
    .option('--all', 'restart every server')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'upgrade',
    'Restart the servers one at a time to use the installed minor version of PostgreSQL, or go to a new major version.',
    () => import('../commands/upgrade.ts'),
  )
    .option('--postgres <major>', 'upgrade in place to this major version, with pg_upgrade (one machine only)')
    .option('--provider <name>', 'where the new major version comes from: auto, system or conda (default: auto)')
    .option('--bin-dir <dir>', "the directory of the new major version's programs")
    .option('--confirm', 'keep the new major version, and delete the data of the old one')
    .option('--rollback', 'go back to the old major version; every write since the upgrade is lost')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'move',
    'Replace a member with one on another machine, then remove it.',
    createOperationLoader('buildMoveMemberOperation'),
  )
    .argument('<from>', 'the member to replace, e.g. n3')
    .argument('<to>', 'the member that you started on the other machine, e.g. n4')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'release',
    'Stop managing the servers. PostgreSQL keeps running; on one machine, only the adopted server is kept.',
    createOperationLoader('buildStopManagingServersOperation'),
  )
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'promote',
    'Promote a standby cluster, so that it takes writes. Refuses if writes of its source could be missing.',
    createOperationLoader('buildPromoteOperation'),
  )
    .option('--accept-data-loss', 'promote even if the last writes of a lost source may be missing')
    .option('--split', 'promote even while the source takes writes; you then have two different clusters')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'demote',
    'Turn the cluster into a standby of another cluster. It no longer takes writes.',
    () => import('../commands/demote.ts'),
  )
    .option('--standby-of <conninfo>', 'the cluster to follow, e.g. "host=10.1.0.1,10.1.0.2 port=5433"')
    .option('--yes', yesHelp)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'pause',
    'Stop all automatic actions, such as failover and repair.',
    createOperationLoader('buildPauseOperation'),
  ).option(...DRY_RUN_OPTION);
  define(program, 'resume', 'Allow automatic actions again.', createOperationLoader('buildResumeOperation')).option(
    ...DRY_RUN_OPTION,
  );
}

/**
 * Returns a lazy loader for a command that asks the cluster's API to perform one operation. `name` is the function in
 * client/operations.ts that builds the operation.
 */
function createOperationLoader(
  name: keyof typeof import('../client/operations.ts'),
): CommandLoader<OperationCliOptions> {
  return async () => {
    const [{ runOperation }, operations] = await Promise.all([
      import('../client/run-operation.ts'),
      import('../client/operations.ts'),
    ]);
    const buildOperation = operations[name] as (options: OperationCliOptions) => CliOperation;
    return { run: (context, options) => runOperation(context, options, buildOperation(options)) };
  };
}
