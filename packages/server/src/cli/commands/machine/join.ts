// `understudy machine join`: adds this machine to its cluster.

import type { ExitCode } from '@understudy/core/cluster';
import { planMachineJoin } from '../../../machine/join.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { loadMachineConfig, type MachineCommandOptions, runMachineSetupSteps } from './steps.ts';

export async function run(context: CommandContext, options: MachineCommandOptions): Promise<ExitCode> {
  const { steps, operatorNotes } = await planMachineJoin(await loadMachineConfig(context, options), false);
  return await runMachineSetupSteps(context, options, steps, operatorNotes);
}
