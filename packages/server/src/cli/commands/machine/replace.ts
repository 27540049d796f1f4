// `understudy machine replace`: adds this machine to its cluster in place of a permanently lost machine. This machine
// takes over the lost machine's member name and etcd node name.

import type { ExitCode } from '@understudy/core/cluster';
import { planMachineJoin } from '../../../machine/join.ts';
import { requireConfirmation } from '../../client/run-operation.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { loadMachineConfig, type MachineCommandOptions, runMachineSetupSteps } from './steps.ts';

export async function run(context: CommandContext, options: MachineCommandOptions): Promise<ExitCode> {
  const { steps, operatorNotes } = await planMachineJoin(await loadMachineConfig(context, options), true);
  const question = 'The machine that had these names must never be started again as it was. Go on?';
  if (steps.length > 0) await requireConfirmation(context, options, '`understudy machine replace`', question);
  return await runMachineSetupSteps(context, options, steps, operatorNotes);
}
