// Defines `understudy test` and its subcommands.

import type { Command } from 'commander';
import type { TestCommand, TestOptions } from '../commands/test.ts';
import type { DefineCommand } from './define.ts';

const REPLICA_OPTION = ['--replica <id>', 'only this replica (default: all)'] as const;

export function addTestCommands(program: Command, define: DefineCommand): void {
  const test = program.command('test').description("Inject faults and reset the database, for an application's tests.");
  const add = (name: TestCommand, description: string): Command =>
    define<TestOptions>(test, name, description, async () => {
      const { runTestCommand } = await import('../commands/test.ts');
      return { run: (context, options) => runTestCommand(context, name, options) };
    });
  add('lag', 'Make the replicas replay each commit late, until the next failover or reset.')
    .argument('<time>', 'such as 250ms or 2s; 0 ends the lag')
    .option(...REPLICA_OPTION);
  add('pause-replication', 'Make the replicas replay no further commit. They still answer eventual reads.').option(
    ...REPLICA_OPTION,
  );
  add('resume-replication', 'End the pause or the lag, and wait until the replicas have caught up.').option(
    ...REPLICA_OPTION,
  );
  add('kill-primary', 'Kill the primary, and wait for the failover and for the return of all members.');
  add('snapshot', "Save the application's database for `test reset`.");
  add('reset', "Replace the application's database with its snapshot, and end any simulated lag.").option(
    '--yes',
    'really discard all changes since the snapshot',
  );
}
