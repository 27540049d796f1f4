// Decides when a session's pipeline must pause until its in-flight requests have completed, mainly after a SET or
// RESET.

import type { SessionEffect } from '@understudy/sql';
import type { ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { needsKnownSettings } from '../requests/parse-settings.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import { findStartupSettingResets } from '../state/resets.ts';
import type { SessionSettings } from '../state/session-settings.ts';

/** Decides whether a session's next request may be pipelined, or must wait for the outstanding responses. */
export class PipelineGate {
  /** True if an in-flight request changes a session setting. */
  #hasPendingSet = false;

  /**
   * Returns true if the request must wait. Call this before sending each request. `previous` is the preceding request,
   * or undefined if no request is in flight.
   */
  mustWait(
    request: ClientRequest,
    previous: InFlightRequest | undefined,
    settings: Readonly<SessionSettings>,
  ): boolean {
    this.#hasPendingSet =
      previous !== undefined && (this.#hasPendingSet || previous.request.effects.some(changesSessionSetting));
    if (previous === undefined) return false;
    // If a standalone read fails, the rest of its transaction must be refused, and its backend would not do that.
    if (previous.isStandalone) return true;
    // Only the response shows whether such a request has begun or ended a transaction.
    if (describeRequest(previous.request).hasUnknownText) return true;
    // The end of the response waits for the store, and no later response may overtake it.
    if (describeRequest(previous.request).altersSystem) return true;
    // Only an idle backend can confirm a commit whose warning would be hidden (`CommitSafety.confirm`).
    if (settings.hidesWarnings && mayEndInUncheckedCommit(previous)) return true;
    // The backend would answer a COMMIT without the error of the refused message.
    if (previous.request.progress.hasRefusedMessage) return true;
    // After a failed preamble, the server skips only one request.
    if (previous.hasPreamble) return true;
    // Whether a read with a row limit may stay on a replica depends on the transaction's state before and after it.
    const isInReplicaTransaction = previous.connection.role === 'replica' && previous.statusAfter !== 'I';
    if (
      isInReplicaTransaction &&
      (describeRequest(previous.request).mayFetchFromPortalLater || describeRequest(request).mayFetchFromPortalLater)
    )
      return true;
    // Wait if the previous request will be retried, so that responses stay in order. Also wait if the previous request
    // is a replica read and this request's Sync has not arrived yet. If the read had to be retried on the primary, this
    // incomplete request could not be resent with it.
    if (previous.willRetry || (!request.complete && previous.connection.role === 'replica')) return true;
    // Wait until the router has read the changed settings back from the backend, which it does only while no request is
    // in flight. If this request were sent earlier and the server failed, the new values would be lost, and the request
    // would be retried without them.
    if (previous.statusAfter === 'I' && (this.#hasPendingSet || settings.needsReadBack)) return true;
    if (previous.statusAfter === 'I' && needsKnownSettings(request, previous.connection)) return true;
    return findStartupSettingResets(previous.request.effects, settings.startupSettings).size > 0;
  }
}

function mayEndInUncheckedCommit({ connection, statusAfter, commit }: InFlightRequest): boolean {
  const isChecked = commit !== null && commit.idQueryTiming !== 'before-first-commit';
  return connection.role === 'primary' && statusAfter === 'I' && !isChecked;
}

function changesSessionSetting(effect: SessionEffect): boolean {
  if (effect.kind === 'set' || effect.kind === 'set-config') return effect.scope !== 'transaction';
  return (
    effect.kind === 'reset' ||
    effect.kind === 'reset-all' ||
    effect.kind === 'set-characteristics' ||
    effect.kind === 'discard'
  );
}
