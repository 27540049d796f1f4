// The conditions under which work that ran on a lost primary may run again. Every stage after a loss applies them.

import type { ContinuityFailure } from './decisions.ts';
import type { SessionFacts } from './facts.ts';

export const OUT_OF_ATTEMPTS = 'it was lost with several servers';

/** Returns why the session's work may not run again after it was rolled back, or null if it may. */
export function findReasonNotToRerun({ continuity, lostState, replayDisabledReason }: SessionFacts): string | null {
  if (continuity !== 'on') return `understudy.continuity is ${continuity}`;
  return lostState.length === 0 ? replayDisabledReason : `the session lost ${lostState.join(', ')} with the server`;
}

export const fail = (error: ContinuityFailure['error'], reason: string = ''): ContinuityFailure => ({
  kind: 'fail',
  error,
  reason,
});
