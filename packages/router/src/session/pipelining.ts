// Decides when a session's pipeline must pause until its in-flight requests have completed, mainly after a SET or
// RESET.

import type { SessionEffect } from '@understudy/core/sql';
import type { ClientRequest } from '../requests/client-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import { findResets } from '../state/resets.ts';
import type { SessionSettings } from '../state/session-settings.ts';

/** Holds back a session's next request when it must not be sent ahead of the outstanding responses. */
export class PipelineGate {
  /** An in-flight request changes a session setting. */
  #hasPendingSet = false;

  /**
   * Returns true if the request must wait. Call this before sending each request. `last` is the previous request, if
   * that is still in flight.
   */
  mustWait(request: ClientRequest, last: InFlightRequest | undefined, settings: SessionSettings): boolean {
    this.#hasPendingSet =
      last !== undefined && (this.#hasPendingSet || last.request.effects.some(changesSessionSetting));
    if (last === undefined) return false;
    // A retried request must respond first. An incomplete request could not be retried together with it.
    if (last.willRetry || (!request.complete && last.connection.role === 'replica')) return true;
    // Settings are read back only while nothing is in flight. Until then they would be lost with the server, and this
    // request would be retried without them.
    if (last.statusAfter === 'I' && (this.#hasPendingSet || settings.hasTouched)) return true;
    return findResets(last.request.effects, settings.base).size > 0;
  }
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
