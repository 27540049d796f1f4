// `understudy switch`: completes an import started with `up --from … --follow`.

import { existsSync } from 'node:fs';
import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { CommandContext, TargetOptions } from '../context.ts';
import { tellPlan } from '../operate.ts';
import { readFollowing, wishSwitch } from '../../supervisor/following-file.ts';
import { exitOfVerdict } from '../status-view.ts';
import { clientOf, findLocalCluster, localCluster } from '../target.ts';
import { printReached, reachedBy } from '../up-result.ts';
import { poll } from '../../waiting.ts';

export interface SwitchOptions extends TargetOptions {
  readonly dryRun?: boolean;
  readonly acceptDataLoss?: boolean;
}

/** Long enough for the source's last writes to arrive and for the replicas to clone all the data. */
const HEALTHY_LIMIT_MS = 3_600_000;
const POLL_MS = 100;

/** Asks the import to stop following its source server, then waits until the cluster is healthy. Throws `not-following`, `switch-refused`, `supervisor-failed` or `timed-out`. */
export async function run(context: CommandContext, options: SwitchOptions): Promise<ExitCode> {
  const { paths, supervisorPid } = await findLocalCluster(context, options, 'switch');
  if (supervisorPid === null || !existsSync(paths.following)) throw new UnderstudyError('not-following', { path: paths.root });
  const title = readFollowing(paths).server;
  const steps = [`The cluster waits until it has everything that was written to ${title} by now.`, 'It stops following, and starts.'];
  if (options.dryRun) return tellPlan(context, options, { allowed: true, member: null, steps, refusal: null });
  if (!options.json) context.terminal.err(`Taking over from ${title}…\n`);
  wishSwitch(paths, options.acceptDataLoss ? 'switch-as-it-is' : 'switch');
  const ready = await poll(
    async () => {
      const cluster = localCluster(paths.root);
      if (cluster.supervisorPid !== supervisorPid)
        throw new UnderstudyError('supervisor-failed', { why: 'it ended before the cluster was ready', log: paths.log });
      if (existsSync(paths.following)) throw new UnderstudyError('switch-refused', readFollowing(paths));
      if (cluster.runtime === null) return null;
      const reached = await reachedBy(clientOf(cluster), cluster.runtime.token, 'detached');
      return reached.status.verdict === 'healthy' ? reached : null;
    },
    HEALTHY_LIMIT_MS,
    POLL_MS,
  );
  if (ready === null) throw new UnderstudyError('timed-out', { what: 'A healthy cluster', limitMs: HEALTHY_LIMIT_MS });
  printReached(ready, context, options.json ?? false);
  return exitOfVerdict(ready.status.verdict);
}
