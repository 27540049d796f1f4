// `understudy machine replace`: adds this machine to its cluster in place of a permanently lost machine with the same names.

import type { ExitCode } from '@understudy/core/cluster';
import { planJoin } from '../../machine/join.ts';
import type { CommandContext } from '../context.ts';
import { machineOf, type MachineOptions, perform, requireYes } from '../machine-steps.ts';

export async function run(context: CommandContext, options: MachineOptions): Promise<ExitCode> {
  const { steps, remarks } = await planJoin(machineOf(context, options), true);
  const question = 'The machine that had these names must never be started again as it was. Go on?';
  if (steps.length > 0) await requireYes(context, options, '`understudy machine replace`', question);
  return await perform(context, options, steps, remarks);
}
