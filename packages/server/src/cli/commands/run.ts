// `understudy run`: runs a command with DATABASE_URL set. A cluster that is not running is started for that time.

import { once } from 'node:events';
import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { hasClusterData } from '../../cluster-dir/directory.ts';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import { runConnectedProgram } from '../client/run-program.ts';
import { stopCluster } from '../client/stop-cluster.ts';
import { connectToApi, createLocalClient, findRemoteUrl, inspectLocalCluster } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';
import { findClusterDirectory } from '../options/data-dir.ts';
import { loadUpSettings, type UpOptions } from '../options/up.ts';
import { run as up } from './up.ts';

export interface RunOptions extends UpOptions {
  readonly command: readonly [string, ...string[]];
}

/** Returns the exit code of the command. */
export async function run(context: CommandContext, { command, ...options }: RunOptions): Promise<ExitCode> {
  if (findRemoteUrl(context, options)) {
    const api = await connectToApi(context, options, 'run');
    return await runConnectedProgram(context, await api.connectionUrl('router'), command);
  }
  const directory = await findClusterDirectory(await loadUpSettings(context, options), context.cwd);
  const wasRunning = inspectLocalCluster(directory).supervisorPid !== null;
  const hidesReleaseCheck = await hasClusterData(clusterPaths(directory));
  const flags = Object.entries(options).flatMap(([name, value]) =>
    typeof value === 'string' ? [`--${name.replaceAll(/[A-Z]/g, letter => `-${letter.toLowerCase()}`)}=${value}`] : [],
  );
  try {
    // Stdout belongs to the command.
    const terminal = { ...context.terminal, out: () => undefined };
    const interrupt = context.trapInterrupts();
    await Promise.race([
      up({ ...context, terminal }, { ...options, detach: true, hidesReleaseCheck }, ['up', ...flags]),
      once(interrupt, 'abort'),
    ]);
    if (interrupt.aborted) return EXIT_CODES.error;
    const url = await createLocalClient(inspectLocalCluster(directory)).connectionUrl('router');
    return await runConnectedProgram(context, url, command);
  } finally {
    if (!wasRunning) await stopCluster(inspectLocalCluster(directory), text => context.terminal.err(`${text}\n`));
  }
}
