// Helpers that the `machine` subcommands share: loading the machine's files, confirmation, and running planned steps.

import { resolve } from 'node:path';
import { EXIT, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { type Machine, readMachine } from '../machine/files.ts';
import type { Step } from '../machine/join.ts';
import type { CommandContext, TargetOptions } from './context.ts';

export interface MachineOptions extends TargetOptions {
  readonly files: string;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
}

/** Reads this machine's description from the --files directory. Throws `no-machine-files` or `bad-config`. */
export function machineOf(context: CommandContext, { files }: MachineOptions): Machine {
  return readMachine(resolve(context.cwd, files));
}

/** Asks an interactive user to confirm, unless --yes, --dry-run or --json was given. Throws `not-confirmed`. */
export async function requireYes(context: CommandContext, options: MachineOptions, what: string, question: string): Promise<void> {
  if (options.yes || options.dryRun || options.json || context.confirm === null) return;
  if (!(await context.confirm(question))) throw new UnderstudyError('not-confirmed', { what });
}

/** Prints and runs the steps in order. With --dry-run it only prints them. */
export async function perform(
  { terminal }: CommandContext,
  { dryRun = false, json = false }: MachineOptions,
  steps: readonly Step[],
  remarks: readonly string[] = [],
): Promise<ExitCode> {
  for (const step of steps) {
    if (!json) terminal.out(`${step.what}\n`);
    if (!dryRun) await step.do();
  }
  if (json) terminal.out(`${JSON.stringify({ done: !dryRun, steps: steps.map(({ what }) => what), remarks })}\n`);
  else {
    if (steps.length === 0) terminal.out('Nothing had to be done.\n');
    for (const remark of remarks) terminal.out(`${remark}\n`);
    if (dryRun) terminal.err('nothing was done (--dry-run)\n');
  }
  return EXIT.ok;
}
