// Stops a local cluster, for `down`, `destroy` and `restore`.

import { UnderstudyError } from '@understudy/core/cluster';
import type { PlanAnswer } from '../api/types.ts';
import { lockHolder } from '../supervisor/lock.ts';
import { forgetStartAgain, wishStartAgain } from '../supervisor/start-again.ts';
import { clientOf, type LocalCluster } from './target.ts';
import { poll } from '../waiting.ts';

/** Generous, because PostgreSQL's shutdown checkpoint writes out all dirty buffers. */
const CLEAN_STOP_MS = 60_000;
const CHECK_EVERY_MS = 50;

export interface StopOutcome {
  readonly message: string;
  readonly stopped: boolean;
}

/** Stops the supervisor (through its API, or with SIGTERM if it does not respond), or the servers that a killed supervisor left running. Throws `timed-out`. */
export async function stopCluster(cluster: LocalCluster, tell: (text: string) => void): Promise<StopOutcome> {
  // A restore that was killed before it stopped the cluster may have left a restart request.
  forgetStartAgain(cluster.paths);
  return await stop(cluster, tell);
}

/** Like `stopCluster`, but a running cluster restarts by itself once the restore releases its data. Throws `timed-out`. */
export async function stopForRestore(cluster: LocalCluster, tell: (text: string) => void): Promise<void> {
  if (cluster.supervisorPid !== null) wishStartAgain(cluster.paths);
  await stop(cluster, tell);
}

async function stop(cluster: LocalCluster, tell: (text: string) => void): Promise<StopOutcome> {
  const { paths, supervisorPid } = cluster;
  if (supervisorPid === null) return await stopLeftovers(paths.root);
  tell(`Stopping the cluster in ${paths.root}…`);
  await askToStop(cluster, supervisorPid);
  // Check the lock rather than the process ID alone, which could have been reused.
  const gone = await poll(() => (lockHolder(paths.lock) === supervisorPid ? null : true), CLEAN_STOP_MS, CHECK_EVERY_MS);
  if (!gone)
    throw new UnderstudyError('timed-out', { what: `The end of the supervisor (process ${supervisorPid})`, limitMs: CLEAN_STOP_MS });
  return { message: `The cluster in ${paths.root} is stopped.`, stopped: true };
}

/** Returns the dry-run plan for stopping the cluster. An unresponsive supervisor would be stopped by a signal. */
export async function planOfStop(cluster: LocalCluster): Promise<PlanAnswer> {
  const told = (...steps: string[]): PlanAnswer => ({ allowed: true, member: null, steps, refusal: null });
  const { paths, supervisorPid } = cluster;
  if (supervisorPid === null)
    return told(`No supervisor is running. PostgreSQL servers that are still running in ${paths.root} are stopped.`);
  return await clientOf(cluster)
    .plan({ kind: 'shutdown' })
    .catch(() => told(`The supervisor (process ${supervisorPid}) does not answer. It gets a signal, and then stops everything.`));
}

async function askToStop(cluster: LocalCluster, pid: number): Promise<void> {
  try {
    await clientOf(cluster).operate('POST', '/shutdown', {}, CLEAN_STOP_MS);
  } catch {
    // The lock proves that this process is the cluster's supervisor, which treats SIGTERM as a shutdown request.
    if (lockHolder(cluster.paths.lock) === pid) process.kill(pid, 'SIGTERM');
  }
}

async function stopLeftovers(directory: string): Promise<StopOutcome> {
  const { stopOrphans } = await import('../supervisor/index.ts');
  const servers = await stopOrphans(directory);
  if (servers === 0) return { message: `Nothing is running in ${directory}.`, stopped: false };
  return {
    message: `No supervisor was running. ${servers} PostgreSQL servers that were still running in ${directory} are stopped.`,
    stopped: true,
  };
}
