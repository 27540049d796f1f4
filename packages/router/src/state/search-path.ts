// Determines the search path of a request, so that it is not routed by functions that it cannot reach.

import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { SessionState } from './session-state.ts';

/** The session's settings are read back only between transactions, so this class watches the requests in between. */
export class SearchPathTracker {
  #previous: ClientRequest | null = null;
  #mayHaveChanged = false;

  /** Returns the path, or null if it is unknown. Call this before each request is sent. */
  getPath(request: ClientRequest, { status, settings, pins }: SessionState, isPipelined: boolean): string | null {
    const previous = this.#previous;
    this.#previous = request;
    if (status === 'I' && !isPipelined && !settings.needsReadBack && !pins.needsAudit) this.#mayHaveChanged = false;
    else if (previous !== null && previous !== request)
      this.#mayHaveChanged ||= describeRequest(previous).mayChangeSearchPath;
    return this.#mayHaveChanged || pins.preventsBackendReuse ? null : settings.searchPath;
  }

  /** Call this only when the last request has ended. */
  forgetRequest(): void {
    if (this.#previous !== null) this.#mayHaveChanged ||= describeRequest(this.#previous).mayChangeSearchPath;
    this.#previous = null;
  }
}
