// The second stage after a loss: makes the checks that `decideContinuity` asks for about one lost request, and then
// completes the request, fails it or leaves it in the queue for a retry.

import {
  decideContinuity,
  type RequestContinuityDecision,
  type RequestContinuityFacts,
} from '@understudy/core/continuity';
import { didBackendCrash } from '../backend/crash-detection.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { encodeCommandTag } from '../requests/local-response.ts';
import type { LostCommit } from '../requests/pending-commit.ts';
import type { RequestInDoubt } from '../requests/request-state.ts';
import { resolveCommitStatus } from './commit-status.ts';
import {
  findExternalEffect,
  lostRequestMayHaveWritten,
  mayHaveChangedSessionState,
  mayHaveHadOutsideEffects,
} from './external-effects.ts';
import { toRouterFailure } from './failures.ts';

type Components = SessionComponents<
  'context' | 'classifier' | 'catalog' | 'client' | 'state' | 'queue' | 'inFlight' | 'backends' | 'responder'
>;

type Findings = RequestContinuityFacts['findings'];
type Check = Extract<RequestContinuityDecision, { kind: 'check' }>;

/** Continues the request at the head of the session's queue. Call this only while nothing is in flight. */
export async function resolveLostRequest(
  components: Components,
  waiter: Readonly<RequestWaiter>,
  request: ClientRequest,
  inDoubt: RequestInDoubt,
): Promise<void> {
  const { context, state, queue } = components;
  const { doubt } = inDoubt;
  const findings: Findings = {};
  const decide = (): RequestContinuityDecision => decideContinuity(describe(components, request, inDoubt, findings));
  let decision = decide();
  for (; decision.kind === 'check'; decision = decide())
    Object.assign(findings, await check(components, request, inDoubt, decision));
  if (queue.head !== request) return;
  if (decision.kind === 'committed' && doubt.kind === 'commit') return acknowledge(components, request, doubt.commit);
  request.progress.resolveDoubt();
  if (doubt.kind === 'commit' || doubt.kind === 'rolled-back') {
    const isUnknown = decision.kind === 'fail' && decision.error === 'outcome-unknown';
    const failure = isUnknown ? 'commit-unknown' : 'given-up';
    context.stats.countRetry(decision.kind === 'fail' ? failure : 'commit-rolled-back');
    if (isUnknown) state.pins.recordTransactionEnd('unknown');
    revertUncommittedChannels(components);
  }
  if (decision.kind !== 'fail') return;
  if (doubt.kind === 'begin') context.stats.countRetry('given-up');
  else if (doubt.kind !== 'commit' && doubt.kind !== 'rolled-back') context.stats.countRetry('failed');
  waiter.fail(request, toRouterFailure(decision, mayHaveHadOutsideEffects(components)));
}

function describe(
  { state, catalog }: SessionComponents<'state' | 'catalog'>,
  { progress: { isOutOfAttempts } }: ClientRequest,
  { doubt, silentClose }: RequestInDoubt,
  findings: Findings,
): RequestContinuityFacts {
  return {
    stage: 'request',
    session: state.continuityFacts,
    doubt: doubt.kind,
    mayHaveCrashedBackend: silentClose !== null,
    isOutOfAttempts,
    mayHaveForeignTables: catalog.lookup.snapshot?.hasForeignTables !== false,
    findings,
  };
}

async function check(
  components: Components,
  request: ClientRequest,
  { doubt, silentClose }: RequestInDoubt,
  { subject }: Check,
): Promise<Findings> {
  const deadlineAtMs = components.inFlight.beginOrContinueHold(request, components.context);
  switch (subject) {
    case 'crashedBackend':
      return { crashedBackend: silentClose !== null && (await didCrash(components, silentClose)) };
    case 'commitStatus':
      if (doubt.kind !== 'commit') throw new Error('the request has no commit to check');
      return { commitStatus: await resolveCommitStatus(doubt.commit, components, deadlineAtMs) };
    case 'externalEffect':
      return { externalEffect: await findExternalEffect(components, request, deadlineAtMs) };
    case 'mayHaveWritten':
      return { mayHaveWritten: await lostRequestMayHaveWritten(request, components) };
  }
}

function didCrash(
  { context: { topologyTracker } }: Components,
  { server, atMs, primaryTerm }: NonNullable<RequestInDoubt['silentClose']>,
): Promise<boolean> {
  const isPrimaryReplaced = (): boolean => {
    const { term, primary } = topologyTracker.topology;
    return primaryTerm !== null && term > primaryTerm && primary.kind === 'open';
  };
  return didBackendCrash(server, atMs, isPrimaryReplaced);
}

/** Sends the client the response that the lost server would have sent for its commit. */
async function acknowledge(components: Components, request: ClientRequest, commit: LostCommit): Promise<void> {
  const { context, state, client, responder, queue } = components;
  const requests = [...(state.transaction?.loss?.unauditedRequests ?? []), request];
  const mayHaveChangedState = await mayHaveChangedSessionState(requests, components);
  context.stats.countRetry('commit-committed');
  context.freshness.recordCommit(state.consistencyState);
  state.applyResolvedCommit(request, mayHaveChangedState);
  revertUncommittedChannels(components);
  if (commit.response === null) responder.sendResults(request, [encodeCommandTag('COMMIT')]);
  else {
    for (const message of commit.response) client.add(message);
    responder.sendReadyForQuery(request, 'I');
  }
  queue.markDispatched(request);
}

/**
 * Reverts the LISTEN and UNLISTEN commands that did not commit. If there were any, closes the connection that was used
 * to query the commit status, because that connection listens on the wrong channels.
 */
function revertUncommittedChannels({ state, backends }: SessionComponents<'state' | 'backends'>): void {
  const { primary } = backends;
  if (!state.pins.revertUncommittedChannels() || primary === null) return;
  backends.detach(primary);
  primary.discard(new Error('it listens on other channels than its session'));
}
