// Asks the machines whether a major upgrade can be rolled back, for the dry run and the rollback alike.

import { UnderstudyError } from '@understudy/core/cluster';
import { beginRollbackCheck, findRollbackObstacle } from '@understudy/core/failover';
import type { OperationContext } from './context.ts';

/** This is shorter than the time that the command gives its request. */
const ANSWER_TIMEOUT_MS = 20_000;

/** Throws `rollback-refused`. Stops no server. */
export async function requirePossibleRollback(context: OperationContext): Promise<void> {
  if (context.state.upgrade?.step !== 'upgraded') return;
  await context.updateState(beginRollbackCheck, 'The machines check whether the upgrade can be rolled back.');
  const findObstacle = () => findRollbackObstacle(context.state, [...context.reports.keys()]);
  await context.waitUntil(() => findObstacle()?.isFinal ?? true, '', ANSWER_TIMEOUT_MS).catch(() => undefined);
  const obstacle = findObstacle();
  if (obstacle !== null) throw new UnderstudyError('rollback-refused', { why: obstacle.why });
}
