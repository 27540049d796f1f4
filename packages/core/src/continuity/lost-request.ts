// The second stage after a loss: resolves the doubt about one lost request before that request is completed or sent
// again.

import type { RequestContinuityDecision } from './decisions.ts';
import type { RequestContinuityFacts } from './facts.ts';
import { fail, findReasonNotToRerun, OUT_OF_ATTEMPTS } from './rerun.ts';

export function decideForLostRequest(facts: RequestContinuityFacts): RequestContinuityDecision {
  const { doubt, findings } = facts;
  // A query that exhausts memory, for example, would otherwise crash one server after another. A request that may have
  // committed must not be reported as failed.
  if (facts.mayHaveCrashedBackend && doubt !== 'commit') {
    if (findings.crashedBackend === undefined) return { kind: 'check', subject: 'crashedBackend' };
    if (findings.crashedBackend) return fail('backend-crashed');
  }
  switch (doubt) {
    case 'none':
      return { kind: 'retry' };
    case 'read':
      if (findings.mayHaveWritten === undefined) return { kind: 'check', subject: 'mayHaveWritten' };
      return findings.mayHaveWritten
        ? fail('outcome-unknown', 'it may have written by way of a view or a function')
        : { kind: 'retry' };
    case 'begin':
    case 'rolled-back':
      return decideAfterRollback(facts);
    case 'commit':
      return decideByCommitStatus(facts);
  }
}

function decideByCommitStatus(facts: RequestContinuityFacts): RequestContinuityDecision {
  const { commitStatus, externalEffect } = facts.findings;
  if (commitStatus === undefined) return { kind: 'check', subject: 'commitStatus' };
  if (commitStatus.kind === 'unknown') return fail('outcome-unknown', commitStatus.reason);
  if (commitStatus.kind === 'committed') return { kind: 'committed' };
  // A write to a foreign table needs no local transaction ID, and the foreign server commits before the local one. The
  // local status then says nothing about that write.
  if (commitStatus.kind === 'empty' || facts.mayHaveForeignTables) {
    const effect = facts.session.replayDisabledReason ?? externalEffect;
    if (effect === undefined) return { kind: 'check', subject: 'externalEffect' };
    if (effect !== null) return fail('outcome-unknown', effect);
  }
  return commitStatus.kind === 'empty' ? { kind: 'committed' } : decideAfterRollback(facts);
}

function decideAfterRollback({
  session,
  isOutOfAttempts,
  findings,
}: RequestContinuityFacts): RequestContinuityDecision {
  const reason = findReasonNotToRerun(session) ?? (isOutOfAttempts ? OUT_OF_ATTEMPTS : findings.externalEffect);
  if (reason === undefined) return { kind: 'check', subject: 'externalEffect' };
  return reason === null ? { kind: 'retry' } : fail('rolled-back', reason);
}
