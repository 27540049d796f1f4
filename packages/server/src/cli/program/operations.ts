// Defines the commands that change the members of a running cluster and their roles.

import type { Command } from 'commander';
import { createOperationLoader, type DefineCommand, DRY_RUN_OPTION, YES_OPTION } from './define.ts';

export function addOperationCommands(program: Command, define: DefineCommand): void {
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
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  define(
    replica,
    'rebuild',
    "Replace a replica's data with a new copy of the primary's.",
    createOperationLoader('buildRebuildReplicaOperation'),
  )
    .argument('<id>', 'the member, e.g. n3')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'switchover',
    'Planned: hand over from a working primary to a replica. Clients wait for a moment.',
    createOperationLoader('buildSwitchoverOperation'),
  )
    .option('--to <id>', 'the new primary (default: the best replica)')
    .option('--accept-data-loss', 'empty the unlogged tables that cannot be kept')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  define(
    program,
    'failover',
    'Emergency: replace a primary that does not respond, if that has not happened automatically.',
    createOperationLoader('buildFailoverOperation'),
  )
    .option('--to <id>', 'the new primary (default: the replica with the newest data)')
    .option('--accept-data-loss', 'promote even if acknowledged writes would be lost')
    .option('--ignore-archive', 'with --accept-data-loss: also if the archive has more writes, or cannot be read')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
}
