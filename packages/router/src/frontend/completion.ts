// Completes a request that a server has answered, however it got there: on the session's own connection, on a lane, or
// as a copy of an identical read.

import { performance } from 'node:perf_hooks';
import { provesStall, type RouteReason } from '@understudy/core/routing';
import { recordStatementRunStats } from '../lanes/lane-manager.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { type RequestDescription } from '../requests/description/request-description.ts';
import type { CountedResponse } from './read-counter.ts';
import type { SessionComponents } from './session-components.ts';

/** The measurements of one execution. Times are in milliseconds on the monotonic clock. */
interface Execution {
  readonly sentAtMs: number;
  /** The size of the response. */
  readonly bytes: number;
  /** The time that the backend has spent on the request, without waiting for other requests or for a CPU. */
  readonly serviceMs: number;
}

const EMPTY_FINGERPRINT: Uint8Array = new Uint8Array();

/**
 * Records what the session has now seen, so that its later reads see no older data, and updates the statistics. Call
 * this before the client gets the ReadyForQuery.
 *
 * @param standalone set if the client is in a transaction, but the server ran the read in autocommit mode
 * @param execution null if the server ran the read for another client, and so must not count it twice
 * @param description the request's, if the caller has it
 */
export function completeRequest(
  { context, state, readCounter }: SessionComponents<'context' | 'state' | 'readCounter'>,
  completion: CountedResponse,
  reason: RouteReason,
  standalone: { readonly digest: string | null } | null,
  execution: Execution | null,
  description?: RequestDescription,
): void {
  const { freshness, stats, statementSampler } = context;
  const { request, connection } = completion;
  const { member, role, hasLeftRecovery } = connection;
  if (hasLeftRecovery) request.progress.recordLeftRecovery();
  state.recordCompletionOn(role);
  const onPrimary = role === 'primary' ? (description ?? describeRequest(request)) : null;
  if (onPrimary === null) freshness.recordReplicaRead(member, hasLeftRecovery, state.consistencyState);
  else if (!onPrimary.isOnlySetOrShow)
    freshness.recordPrimaryRead(state.consistencyState, onPrimary.mayWrite || state.transactionHasWritten);
  if (onPrimary === null) context.confirmedReads.record(state.unconfirmedReads, member);
  if (standalone !== null) state.applyStandaloneRead(request, completion.failed, standalone.digest);
  if (execution === null) return void (stats.totals.sharedReads += 1);

  const nowMs = performance.now();
  const runMs = nowMs - execution.sentAtMs;
  const text = request.texts[0];
  const isWrite = onPrimary?.mayWrite === true;
  readCounter.count(completion, reason);
  freshness.onReadFinished(member, runMs, nowMs);
  stats.recordResponseTime(member, runMs);
  const move = request.progress.lastMove;
  if (move !== null && move.member !== member && !completion.failed && provesStall(move.waitedMs, runMs))
    freshness.onStallProven(move.member);
  if (isWrite) stats.writes += 1;
  else if (text !== undefined && request.statements.length === 1) {
    recordStatementRunStats(text, execution.serviceMs, execution.bytes);
    if (!completion.failed && context.readCosts.isWatched(text, runMs))
      context.readCosts.record(text, { member, role, reason, runMs, bytes: execution.bytes });
  }
  if (statementSampler.active)
    statementSampler.record({
      fingerprint: text?.fingerprint ?? EMPTY_FINGERPRINT,
      kind: request.destination === 'replica' ? 'read' : isWrite ? 'write' : 'other',
      member,
      reason,
      waitMs: Math.max(0, execution.sentAtMs - request.arrivedAtMs),
      runMs,
      endedAtMs: performance.timeOrigin + nowMs,
    });
}
