// Stops a local cluster, for `down`, `destroy` and `restore`.

import { UnderstudyError } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import { existsSync } from '@understudy/os/fs';
import type { OperationPlanResponse } from '../../api/types.ts';
import { findLockHolderPid, signalLockHolder } from '../../cluster-dir/lock.ts';
import { requireServersStopped, stopOrphanedServers, waitForStoppingServers } from '../../cluster-dir/orphans.ts';
import { clearRestartRequest, requestRestart } from '../../cluster-dir/restart-request.ts';
import { GET_TIMEOUT_MS } from './api-client.ts';
import { createLocalClient, findUnfinishedImport, type LocalCluster } from './target.ts';

/** How long the supervisor gets to exit. The wait continues while a server makes progress in its shutdown. */
const STOP_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 50;

export interface StopOutcome {
  readonly message: string;
  /** The slots of an import that could not be dropped. */
  readonly warnings?: readonly string[];
  /** False if nothing was running. */
  readonly stopped: boolean;
}

/**
 * Stops the cluster's supervisor process through its API, or with SIGTERM if the API does not respond. If no supervisor
 * is running, stops any PostgreSQL servers that a killed supervisor left behind. An unfinished import is given up.
 * Throws `timed-out` or `server-still-running`.
 */
export async function stopCluster(cluster: LocalCluster, print: (text: string) => void): Promise<StopOutcome> {
  // A restore that was killed may have left a restart request behind. Remove the request, or the supervisor would
  // restart the cluster instead of exiting.
  clearRestartRequest(cluster.paths);
  const source = findUnfinishedImport(cluster)?.source;
  const outcome = await stop(cluster, print);
  if (!existsSync(cluster.paths.copyMarker)) return outcome;
  const warnings: string[] = [];
  await (await import('../../provision/import-cleanup.ts')).abandonImport(cluster.paths, text => warnings.push(text));
  warnings.forEach(text => print(text));
  return { ...outcome, warnings, ...(source && { message: `The copy of ${source} is given up.` }) };
}

/**
 * Stops the cluster like `stopCluster`, but first writes a restart request. The request makes a running supervisor
 * start the cluster again after the restore has finished. Throws `timed-out` or
 * `server-still-running`.
 */
export async function stopClusterForRestore(cluster: LocalCluster, print: (text: string) => void): Promise<void> {
  if (cluster.supervisorPid !== null) requestRestart(cluster.paths);
  await stop(cluster, print);
}

async function stop(cluster: LocalCluster, print: (text: string) => void): Promise<StopOutcome> {
  const { paths, supervisorPid } = cluster;
  if (supervisorPid === null) return await stopWithoutSupervisor(paths.root);
  print(`Stopping the cluster in ${paths.root}…`);
  await requestShutdown(cluster, supervisorPid);
  // Wait for the supervisor to unlock the cluster directory. Checking for its PID is not enough, because another
  // process may have reused the PID.
  const hasExited = (): true | null => (findLockHolderPid(paths.lock) === supervisorPid ? null : true);
  while (!(await pollUntil(hasExited, { timeoutMs: STOP_TIMEOUT_MS, intervalMs: POLL_INTERVAL_MS }))) {
    if ((await waitForStoppingServers(paths.root, STOP_TIMEOUT_MS)) || hasExited()) continue;
    throw new UnderstudyError('timed-out', {
      what: `The end of the supervisor (process ${supervisorPid})`,
      limitMs: STOP_TIMEOUT_MS,
    });
  }
  await requireServersStopped(paths.root);
  return { message: `The cluster in ${paths.root} is stopped.`, stopped: true };
}

/**
 * Returns the dry-run plan for stopping the cluster. If the supervisor's API does not respond, the plan is to stop the
 * supervisor with a signal.
 */
export async function planClusterStop(cluster: LocalCluster): Promise<OperationPlanResponse> {
  const planWith = (...steps: string[]): OperationPlanResponse => ({
    allowed: true,
    member: null,
    steps,
    refusal: null,
  });
  const { paths, supervisorPid } = cluster;
  const source = findUnfinishedImport(cluster)?.source;
  if (source) return planWith(`The slots of the import are dropped on ${source}.`, 'The unfinished copy is deleted.');
  if (supervisorPid === null)
    return planWith(
      `No supervisor is running. PostgreSQL servers that are still running in ${paths.root} are stopped.`,
    );
  return await createLocalClient(cluster)
    .plan({ kind: 'shutdown' }, GET_TIMEOUT_MS)
    .catch(() =>
      planWith(
        `The supervisor (process ${supervisorPid}) does not answer. It gets a signal, and then stops everything.`,
      ),
    );
}

async function requestShutdown(cluster: LocalCluster, pid: number): Promise<void> {
  try {
    await createLocalClient(cluster).performOperation('POST', '/shutdown', {}, STOP_TIMEOUT_MS);
  } catch {
    // The API did not respond, so send SIGTERM, which the supervisor treats as a shutdown request.
    signalLockHolder(cluster.paths.lock, pid, 'SIGTERM');
  }
}

async function stopWithoutSupervisor(directory: string): Promise<StopOutcome> {
  const stoppedCount = await stopOrphanedServers(directory);
  await requireServersStopped(directory);
  if (stoppedCount === 0) return { message: `Nothing is running in ${directory}.`, stopped: false };
  return {
    message: `No supervisor was running. ${stoppedCount} PostgreSQL servers that were still running in ${directory} are stopped.`,
    stopped: true,
  };
}
