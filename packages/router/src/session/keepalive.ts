// Keeps the backends that a session holds from timing out while its client is busy elsewhere.
//
// A backend counts the time since its last message against idle_session_timeout or
// idle_in_transaction_session_timeout. It does not see the requests that a replica or the router answers. A Sync
// restarts those timers (PostgresMain in postgres.c) and runs no statement. The Syncs stop when the client is idle, so
// the timeouts still end an idle client.

import { frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { SessionComponents, SessionLoop } from '../frontend/session-components.ts';

type Components = SessionComponents<'state' | 'queue' | 'inFlight' | 'backends'>;

/** A timeout may end a session this much later than on a single server, and a shorter one may end a busy session. */
const INTERVAL_MS = 100;

/** Sends the Syncs of one session. */
export class BackendKeepalive {
  readonly #components: Components;
  readonly #loop: SessionLoop;
  readonly #isReadingOnLane: () => boolean;
  #isScheduled = false;

  constructor(components: Components, loop: SessionLoop, isReadingOnLane: () => boolean) {
    this.#components = components;
    this.#loop = loop;
    this.#isReadingOnLane = isReadingOnLane;
  }

  /** Call this for each request that does not go to the primary. */
  onRequestElsewhere(): void {
    const { backends, state } = this.#components;
    if (this.#isScheduled || (backends.primary === null && !state.isTransactionOnReplica)) return;
    this.#isScheduled = true;
    setTimeout(this.#onTimer.bind(this), INTERVAL_MS).unref();
  }

  #onTimer(): void {
    const { state, backends, inFlight, queue } = this.#components;
    this.#isScheduled = false;
    if (this.#loop.ended) return;
    backends.forEach(connection => {
      // The timeout of a reserved backend does not end the session.
      if (connection === backends.reserved) return;
      // A Sync in the middle of a client's request would commit that request.
      if (inFlight.last?.connection !== connection && connection.pendingResponses.size === 0)
        this.#sendSync(connection);
    });
    const isBusy = inFlight.last?.connection.role === 'replica' || queue.size > 0 || this.#isReadingOnLane();
    // idle_session_timeout does not apply in a transaction, which the backend may not have begun yet.
    if (isBusy || (state.status !== 'I' && backends.primary?.status === 'I')) this.onRequestElsewhere();
  }

  #sendSync(connection: BackendConnection): void {
    if (connection.isLost) return;
    // A connection with a pending response cannot return to its pool, so the session must look at it again.
    // The loss of the connection is reported to its owner.
    const resume = (): void => void setImmediate(() => this.#loop.resume());
    connection.run(frontend.SYNC).then(resume, resume);
  }
}
