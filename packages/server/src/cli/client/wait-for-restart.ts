// Waits for a cluster to restart after `understudy restore` has swapped its data.

import { ALONE_UNTIL_FIRST_REPLICA, EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import { awaitsFirstStandby } from '../../api/types.ts';
import { isProcessAlive } from '../../cluster-dir/lock.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { createClusterStalledError, STALL_TIMEOUT_MS, StallTimeout } from '../../supervisor/stall-timeout.ts';
import type { CommandContext } from '../context/command-context.ts';
import { fetchConnectionInstructions, printConnectionInstructions } from './connection-info.ts';
import { createLocalClient, inspectLocalCluster, type LocalCluster } from './target.ts';
import { createWaitReporter } from './wait-report.ts';

const POLL_INTERVAL_MS = 100;

/**
 * Waits until the restarting cluster is healthy, then prints how to connect. If the cluster was not running before the
 * restore, it stays stopped, because the options with which to start it are unknown. Aborting `signal` ends the wait.
 * Throws `not-healthy-yet` if startup stalls, and `not-running` if the supervisor has exited.
 */
export async function waitForRestartAndPrintConnectionInfo(
  { paths, supervisorPid }: LocalCluster,
  context: CommandContext,
  json: boolean,
  signal: AbortSignal,
): Promise<ExitCode> {
  if (supervisorPid === null) {
    if (!json)
      context.terminal.err('The cluster was not running, and was not started. Start it with `understudy up`.\n');
    return EXIT_CODES.ok;
  }
  const stallTimeout = new StallTimeout(performance.now());
  const report = createWaitReporter(context.terminal);
  for (;;) {
    if (signal.aborted) return EXIT_CODES.ok;
    const cluster = inspectLocalCluster(paths.root);
    const client = cluster.runtime === null ? null : createLocalClient(cluster);
    const status = (await client?.status().catch(() => null)) ?? null;
    if (client !== null && status?.ready) {
      printConnectionInstructions(
        await fetchConnectionInstructions(client, cluster.runtime?.token ?? '', 'detached'),
        context,
        json,
      );
      return EXIT_CODES.ok;
    }
    if (!isProcessAlive(supervisorPid)) throw new UnderstudyError('not-running', { path: paths.root });
    if (!json) report(status);
    if (stallTimeout.hasStalled(status ?? { members: [] }, performance.now()))
      throw createClusterStalledError(status, stallTimeout.stalledMs(performance.now()));
    await sleep(POLL_INTERVAL_MS);
  }
}

/**
 * Waits until a multi-machine cluster takes writes in `term` or a later one, then prints its status. Replicas are not
 * waited for, because some may be down. Aborting `signal` ends the wait. Throws `not-healthy-yet`.
 */
export async function waitForRestoredPrimary(
  paths: ClusterPaths,
  term: number,
  { terminal }: CommandContext,
  json: boolean,
  signal: AbortSignal,
): Promise<ExitCode> {
  const report = createWaitReporter(terminal);
  for (const deadlineAtMs = performance.now() + STALL_TIMEOUT_MS; !signal.aborted; await sleep(POLL_INTERVAL_MS)) {
    const cluster = inspectLocalCluster(paths.root);
    if (cluster.supervisorPid === null) {
      if (!json) terminal.err("The member's service is not running. It completes the restore when it starts.\n");
      break;
    }
    const status =
      cluster.runtime &&
      (await createLocalClient(cluster)
        .status()
        .catch(() => null));
    if (status && status.term >= term && status.verdict !== 'no-primary') {
      terminal.out(`${json ? JSON.stringify(status) : status.summary}\n`);
      if (!json && awaitsFirstStandby(status)) terminal.err(`After a restore, ${ALONE_UNTIL_FIRST_REPLICA}.\n`);
      break;
    }
    if (!json) report(status);
    if (performance.now() > deadlineAtMs) throw createClusterStalledError(status, STALL_TIMEOUT_MS);
  }
  return EXIT_CODES.ok;
}
