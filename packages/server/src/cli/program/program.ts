// Builds the commander program with all commands and flags.

import type { ExitCode } from '@understudy/core/cluster';
import { Command } from 'commander';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { addBackupCommands } from './backups.ts';
import { addClusterCommands } from './cluster.ts';
import { addApplyCommand, addConfigCommands, addExtensionCommands } from './config.ts';
import type { CommandLoader } from './define.ts';
import { groupCommands } from './help-groups.ts';
import { addInspectionCommands, addUtilityCommands } from './inspection.ts';
import { addLifecycleCommands, addRestoreCommands } from './local-cluster.ts';
import { addMultiMachineCommands } from './machines.ts';
import { addOperationCommands } from './operations.ts';
import { addStandbyCommands } from './standby.ts';
import { addTestCommands } from './testing.ts';

/** Receives the exit code of the command that ran. */
export type ExitCodeListener = (code: ExitCode) => void;

/** Creates the command tree. The tree is also used to generate the CLI reference and the shell completion scripts. */
export function createProgram(context: CommandContext, onExit: ExitCodeListener, version: string): Command {
  const program = new Command('understudy')
    .description(
      'Run PostgreSQL as a primary with replicas: one address for your application, reads on the replicas, automatic failover.',
    )
    .version(version)
    .enablePositionalOptions(false);
  const define = <O extends CommonCliOptions>(
    parent: Command,
    name: string,
    description: string,
    load: CommandLoader<O>,
  ): Command =>
    addCommonOptions(parent.command(name).description(description)).action(async (...args: unknown[]) => {
      const command = args.at(-1) as Command;
      onExit(await (await load()).run(context, { ...command.opts(), ...positionalArguments(command) } as unknown as O));
    });
  addLifecycleCommands(program, define);
  addRestoreCommands(program, define);
  addInspectionCommands(program, define);
  addOperationCommands(program, define);
  addApplyCommand(program, define);
  addConfigCommands(program, define);
  addExtensionCommands(program, define);
  addClusterCommands(program, define);
  addStandbyCommands(program, define);
  addMultiMachineCommands(program, define);
  addBackupCommands(program, define);
  addTestCommands(program, define);
  addUtilityCommands(program, define);
  groupCommands(program);
  return program;
}

/** Returns the positional arguments by name, so that commands receive them like flags. */
function positionalArguments(command: Command): Record<string, unknown> {
  return Object.fromEntries(
    command.registeredArguments.map((argument, i) => [argument.name(), command.processedArgs[i]]),
  );
}

function addCommonOptions(command: Command): Command {
  return command
    .option('--data <dir>', 'directory of the cluster (default: ./understudy-data)')
    .option(
      '--url <url>',
      'HTTP API of a cluster on other machines, e.g. https://10.0.0.1:8008; its token goes in UNDERSTUDY_TOKEN',
    )
    .option('--ca <file>', 'PEM file of the certificate authority for the API at --url (default: UNDERSTUDY_CA)')
    .option('--json', 'machine-readable output on stdout; errors as one JSON line on stderr');
}
