// Waits for a cluster to restart after `understudy restore` has swapped its data.

import { EXIT, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { isAlive } from '../supervisor/lock.ts';
import { notHealthyYet, Patience, STALL_LIMIT_MS } from '../supervisor/patience.ts';
import type { CommandContext } from './context.ts';
import { clientOf, type LocalCluster, localCluster } from './target.ts';
import { printReached, reachedBy } from './up-result.ts';
import { pause } from '../waiting.ts';

const CHECK_EVERY_MS = 100;

/** Waits until the restarting cluster is healthy, then prints how to connect. A cluster that was not running stays stopped, because only its operator knows how it should be started. An interrupt ends the wait. Throws `not-healthy-yet`, or `not-running` if the supervisor has exited. */
export async function whenStartedAgain(
  { paths, supervisorPid }: LocalCluster,
  context: CommandContext,
  json: boolean,
  signal: AbortSignal,
): Promise<ExitCode> {
  if (supervisorPid === null) {
    if (!json) context.terminal.err('The cluster was not running, and was not started. Start it with `understudy up`.\n');
    return EXIT.ok;
  }
  const patience = new Patience(performance.now());
  for (;;) {
    if (signal.aborted) return EXIT.ok;
    const cluster = localCluster(paths.root);
    const client = cluster.runtime === null ? null : clientOf(cluster);
    const status = (await client?.status().catch(() => null)) ?? null;
    if (client !== null && status?.verdict === 'healthy') {
      printReached(await reachedBy(client, cluster.runtime?.token ?? '', 'detached'), context, json);
      return EXIT.ok;
    }
    if (!isAlive(supervisorPid)) throw new UnderstudyError('not-running', { path: paths.root });
    if (patience.isOver(status ?? { members: [] }, performance.now())) throw notHealthyYet(status, STALL_LIMIT_MS);
    await pause(CHECK_EVERY_MS);
  }
}
