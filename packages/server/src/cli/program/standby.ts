// Defines `understudy standby` and its subcommands.

import type { Command } from 'commander';
import { createOperationLoader, type DefineCommand, DRY_RUN_OPTION, YES_OPTION } from './define.ts';

export function addStandbyCommands(program: Command, define: DefineCommand): void {
  const standby = program
    .command('standby')
    .description('Move writes between a cluster and its standby cluster in another region.');
  define(
    standby,
    'promote',
    'Promote a standby cluster, so that it takes writes. Refuses if writes of its source could be missing.',
    createOperationLoader('buildPromoteOperation'),
  )
    .option('--accept-data-loss', 'promote even if the last writes of a lost source may be missing')
    .option('--ignore-archive', 'with --accept-data-loss: also if the archive has more writes, or cannot be read')
    .option('--split', 'promote even while the source takes writes; you then have two different clusters')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
  define(
    standby,
    'demote',
    'Turn the cluster into a standby of another cluster. It no longer takes writes.',
    () => import('../commands/demote.ts'),
  )
    .option('--standby-of <conninfo>', 'the cluster to follow, e.g. "host=10.1.0.1,10.1.0.2 port=5433"')
    .option('--accept-data-loss', 'give up the writes of this cluster that the other one lacks')
    .option(...YES_OPTION)
    .option(...DRY_RUN_OPTION);
}
