// `understudy machine join`: adds this machine to its cluster.

import type { ExitCode } from '@understudy/core/cluster';
import { planJoin } from '../../machine/join.ts';
import type { CommandContext } from '../context.ts';
import { machineOf, type MachineOptions, perform } from '../machine-steps.ts';

export async function run(context: CommandContext, options: MachineOptions): Promise<ExitCode> {
  const { steps, remarks } = await planJoin(machineOf(context, options), false);
  return await perform(context, options, steps, remarks);
}
