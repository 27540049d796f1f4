// Types and helpers for defining commands: lazy loading of a command's module, and flags that several commands share.

import type { ExitCode } from '@understudy/core/cluster';
import type { Command, Option } from 'commander';
import type { CliOperation, OperationCliOptions } from '../client/run-operation.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

/** Loads a command's module when the command runs, so that `--help` and short commands start quickly. */
export type CommandLoader<O> = () => Promise<{
  readonly run: (context: CommandContext, options: O) => Promise<ExitCode>;
}>;

/** Adds a subcommand to `parent`, with the flags that select the target cluster. */
export type DefineCommand = <O extends CommonCliOptions>(
  parent: Command,
  name: string,
  description: string,
  load: CommandLoader<O>,
) => Command;

/** The --dry-run flag, which every operation has. */
export const DRY_RUN_OPTION = ['--dry-run', 'show what would happen, and do nothing'] as const;

export const YES_OPTION = ['--yes', 'do not ask'] as const;

/** Hides --url and --ca, for commands that only work on a local directory. */
export function hideRemoteClusterOptions(command: Command): void {
  for (const option of command.options) if (isRemoteClusterOption(option)) option.hidden = true;
}

export function isRemoteClusterOption({ long }: Option): boolean {
  return long === '--url' || long === '--ca';
}

/** Hides --url, --ca and --data, for commands that only work on files. */
export function hideClusterSelectionOptions(command: Command): void {
  for (const option of command.options)
    if (isRemoteClusterOption(option) || option.long === '--data') option.hidden = true;
}

export const FROM_PLAIN_OPTION = [
  '--from-plain',
  'the archive in --from is not encrypted, although the new cluster has a key file for its own',
] as const;

export const BEFORE_OPTION = [
  '--before <statement>',
  "the moment before 'drop table NAME', 'drop schema NAME', 'drop database NAME' or 'truncate NAME'",
] as const;

export const BACKUP_OPTION = [
  '--backup <id>',
  'the base backup to start from, as `backup list` names it (default: the newest that works)',
] as const;

/**
 * Returns a lazy loader for a command that asks the cluster's API to perform one operation. `name` is the function in
 * client/operations.ts that builds the operation.
 */
export function createOperationLoader(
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
