// `understudy down`: stops a local cluster cleanly.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { existsSync } from '@understudy/os/fs';
import { printPlan } from '../client/run-operation.ts';
import { planClusterStop, stopCluster } from '../client/stop-cluster.ts';
import { findLocalCluster } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

export interface DownOptions extends CommonCliOptions {
  readonly dryRun?: boolean;
}

export async function run(context: CommandContext, options: DownOptions): Promise<ExitCode> {
  const cluster = await findLocalCluster(context, options, 'down');
  if (!existsSync(cluster.paths.marker) && cluster.supervisorPid === null) {
    throw new UnderstudyError('no-cluster', { path: cluster.paths.root });
  }
  if (options.dryRun) return printPlan(context, options, await planClusterStop(cluster));
  const outcome = await stopCluster(cluster, text => {
    if (!options.json) context.terminal.err(`${text}\n`);
  });
  context.terminal.out(options.json ? `${JSON.stringify(outcome)}\n` : `${outcome.message}\n`);
  return EXIT_CODES.ok;
}
