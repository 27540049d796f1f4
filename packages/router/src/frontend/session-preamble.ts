// Decides whether a session's request may have a preamble (see backend/preamble.ts), and retries it if that fails.

import { frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { ResponseHandler } from '../backend/pending-responses.ts';
import { mayApplyInPreamble, recordRefusal } from '../backend/preamble.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { mustVerifyReads } from '../state/must-verify-reads.ts';
import type { SessionComponents } from './session-components.ts';
import { canOpenInPreamble } from './transaction-opening.ts';

type Components = SessionComponents<'context' | 'state' | 'queue' | 'inFlight' | 'backends'>;

/** Tracks the preamble of the request that a session is about to send. */
export class SessionPreamble {
  readonly #components: Components;
  #connection: BackendConnection | null = null;

  constructor(components: Components) {
    this.#components = components;
  }

  /** True if the session's connection to the primary has state that the session relies on. */
  get keepsPrimary(): boolean {
    const { context, state, backends } = this.#components;
    return (
      state.pins.isPinned ||
      backends.user.connectionSharing === 'dedicated' ||
      context.options.poolMode === 'session' ||
      state.sequenceHold.isExpectingRead
    );
  }

  /** Returns true if the request may have a preamble. A session with state on the connection must not risk it. */
  isAllowed(request: ClientRequest, connection: BackendConnection): boolean {
    const { state, inFlight } = this.#components;
    return (
      request.complete &&
      !request.progress.wasSkipped &&
      inFlight.size === 0 &&
      !state.hasBackendTransaction &&
      !(connection.role === 'primary' && this.keepsPrimary) &&
      !state.settings.receivesLogMessages &&
      (state.status === 'I' || canOpenInPreamble(state, request)) &&
      mayApplyInPreamble(connection, state.settings.current) &&
      !mustVerifyReads(state, request, connection)
    );
  }

  /** Returns the handler with which the caller queues statements of the preamble. */
  extend(connection: BackendConnection): ResponseHandler {
    this.#connection = connection;
    return { isInternal: true, onRefused: ({ code }) => this.#onRefused(connection, code) };
  }

  /** True if the connection's reported parameters may still be those from before the preamble. */
  isQueuedOn(connection: BackendConnection): boolean {
    return this.#connection === connection;
  }

  /** Call this when the request is sent. Returns true if it has a preamble. */
  finish(connection: BackendConnection): boolean {
    const isQueued = this.isQueuedOn(connection);
    // The early response lets `ReplicaReadMonitor` tell a stalled backend from a slow statement.
    if (isQueued && connection.role === 'replica') connection.exchange(frontend.FLUSH);
    this.#connection = null;
    return isQueued;
  }

  #onRefused(connection: BackendConnection, sqlstate: string): void {
    const { context, state, queue, inFlight, backends } = this.#components;
    const error = new Error('the server has refused the statements ahead of a request');
    context.stats.countRetry('preamble');
    recordRefusal(connection, sqlstate);
    if (state.transaction?.connection === connection) state.transaction.restart();
    if (inFlight.head?.connection !== connection) {
      queue.head?.progress.recordAttempt({ kind: 'skipped' });
      connection.destroy(error);
      return connection.checkIn();
    }
    backends.detach(connection);
    connection.discard(error);
    inFlight.retryAll({ kind: 'skipped' }, connection);
  }
}
