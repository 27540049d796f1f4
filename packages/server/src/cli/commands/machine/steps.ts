// Helpers that the `machine` subcommands share: loading the machine's files, and running planned steps.

import { resolve } from 'node:path';
import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { type MachineConfig, type MachineSetupStep, readMachineConfig } from '../../../machine/files.ts';
import type { OperationCliOptions } from '../../client/run-operation.ts';
import type { CommandContext } from '../../context/command-context.ts';

export interface MachineCommandOptions extends OperationCliOptions {
  /** The directory that holds this machine's configuration (--files). */
  readonly files: string;
}

/** Reads this machine's configuration from the --files directory. Throws `no-machine-files` or `bad-config`. */
export async function loadMachineConfig(
  context: CommandContext,
  { files }: MachineCommandOptions,
): Promise<MachineConfig> {
  return await readMachineConfig(resolve(context.cwd, files));
}

/**
 * Prints and runs the steps in order, and then prints `remarks`. With --dry-run, the steps are not run. With --json,
 * the output is one object at the end.
 */
export async function runMachineSetupSteps(
  { terminal }: CommandContext,
  { dryRun = false, json = false }: MachineCommandOptions,
  steps: readonly MachineSetupStep[],
  remarks: readonly string[] = [],
): Promise<ExitCode> {
  for (const [i, step] of steps.entries()) {
    if (!json) terminal.out(`[${i + 1}/${steps.length}] ${step.description}\n`);
    if (!dryRun) await step.run();
  }
  if (json)
    terminal.out(`${JSON.stringify({ done: !dryRun, steps: steps.map(({ description }) => description), remarks })}\n`);
  else {
    if (steps.length === 0 && remarks.length === 0) terminal.out('Nothing had to be done.\n');
    for (const remark of remarks) terminal.out(`${remark}\n`);
    if (dryRun) terminal.err('nothing was done (--dry-run)\n');
  }
  return EXIT_CODES.ok;
}
