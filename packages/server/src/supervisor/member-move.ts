// Implements `understudy move`: replaces a member with one on another machine, with a switchover first if needed.

import { UnderstudyError } from '@understudy/core/cluster';
import { type Move, type MoveStep, nextMoveStep } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import type { Desk } from './desk.ts';
import type { PrimaryChange } from './primary-change.ts';
import { removeReplica } from './replica-operations.ts';

/** Runs the move. Each step is computed from the current state by `nextMoveStep`, so an interrupted move resumes where it stopped. Throws `move-refused`, `timed-out`, and the errors of a switchover or a removal. */
export async function moveMember(desk: Desk, primaryChange: PrimaryChange, move: Move, timeoutMs: number): Promise<OperationResult> {
  const endMs = performance.now() + timeoutMs;
  for (;;) {
    const step = await nextStep(desk, move, endMs);
    const leftMs = Math.max(1, endMs - performance.now());
    switch (step.kind) {
      case 'switchover':
        await primaryChange.run({ kind: 'switchover', to: step.to }, leftMs);
        break;
      case 'remove':
        await removeReplica(desk, step.member, move.to, leftMs);
        break;
      case 'refused':
        throw new UnderstudyError('move-refused', { why: step.why });
      case 'wait':
        throw new UnderstudyError('timed-out', { what: `The move (${step.why})`, limitMs: timeoutMs });
      case 'done': {
        const term = desk.state.rule?.term ?? null;
        return { message: `${move.to} has replaced ${move.from}.`, member: move.to, term };
      }
      default:
        step satisfies never;
    }
  }
}

/** Waits for a step that can be executed. Returns a `wait` step only when the deadline has passed. */
async function nextStep(desk: Desk, move: Move, endMs: number): Promise<MoveStep> {
  let step = nextMoveStep(desk.state, desk.heard, move);
  const isReady = (): boolean => (step = nextMoveStep(desk.state, desk.heard, move)).kind !== 'wait';
  await desk.until(isReady, '', Math.max(1, endMs - performance.now())).catch(() => undefined);
  return step;
}
