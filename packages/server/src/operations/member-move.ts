// Implements `understudy machine move`: replaces a member with a member on another machine. If the old member is the
// primary, a switchover comes first.

import { UnderstudyError } from '@understudy/core/cluster';
import { type MemberMoveRequest, nextMemberMoveStep } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import type { OperationContext } from './context.ts';
import type { PrimaryChanger } from './primary-change.ts';
import { removeReplica } from './replica-operations.ts';

/**
 * Runs the move. Each step is computed from the current state by `nextMemberMoveStep`, so an interrupted move resumes
 * where it stopped. Throws `move-refused`, `member-failing`, `timed-out`, and the errors of a switchover or a removal.
 */
export async function moveMember(
  context: OperationContext,
  primaryChanger: PrimaryChanger,
  move: MemberMoveRequest,
  timeoutMs: number,
): Promise<OperationResult> {
  const deadlineAtMs = performance.now() + timeoutMs;
  for (;;) {
    const step = await context.waitForStep(
      () => nextMemberMoveStep(context.state, context.reports, move),
      deadlineAtMs,
      context.watchForLastingFailure('The move', move.to),
    );
    const remainingMs = Math.max(1, deadlineAtMs - performance.now());
    switch (step.kind) {
      case 'switchover':
        await primaryChanger.run({ kind: 'switchover', to: step.to }, remainingMs);
        break;
      case 'remove':
        await removeReplica(context, step.member, move.to, remainingMs);
        break;
      case 'refused':
        throw new UnderstudyError('move-refused', { why: step.reason });
      case 'wait':
        throw context.createTimeoutError(`The move (${step.reason})`, timeoutMs);
      case 'done': {
        const term = context.state.rule?.term ?? null;
        return { message: `${move.to} has replaced ${move.from}.`, member: move.to, term };
      }
      default:
        step satisfies never;
    }
  }
}
