// The dispatcher's entry into recovery. Before a request is routed, `SessionRecovery` takes any step that is left from
// the loss of a connection: by this request, by the session's open transaction, or by other sessions' transactions.

import type { BackendConnection } from '../backend/connection.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';
import { recoverLostRequest } from './lost-request.ts';
import { TransactionRecovery } from './lost-transaction.ts';
import { mustRetakeLocks } from './replay-trigger.ts';

type Components = SessionComponents<
  | 'context'
  | 'classifier'
  | 'catalog'
  | 'sendContext'
  | 'client'
  | 'state'
  | 'queue'
  | 'inFlight'
  | 'backends'
  | 'responder'
>;

/** Recovers the request at the head of one session's queue. */
export class SessionRecovery {
  readonly #components: Components;
  readonly #waiter: RequestWaiter;
  readonly #transactionRecovery: TransactionRecovery;

  constructor(components: Components, waiter: RequestWaiter) {
    this.#components = components;
    this.#waiter = waiter;
    this.#transactionRecovery = new TransactionRecovery(components, waiter);
  }

  /** Returns null if the request can be routed, `blocked` if it must wait, and `dispatched` if it is finished. */
  intercept(request: ClientRequest): 'dispatched' | 'blocked' | null {
    const { context, state, queue, inFlight } = this.#components;
    const recovery = request.progress.state;
    if (recovery.kind === 'in-doubt')
      return inFlight.size > 0
        ? 'blocked'
        : this.#waiter.blockOn(recoverLostRequest(this.#components, this.#waiter, request, recovery));
    // A request of the client starts the replay just as well.
    if (recovery.kind === 'replay-trigger' && (queue.size > 1 || !mustRetakeLocks(state))) return 'dispatched';
    if (request.progress.sentMessageCount > 0 || request.progress.isSkipped) return null;
    const { transaction } = state;
    const isTransactionLost = transaction?.place.kind === 'lost' && !state.hasUnresolvedLoss;
    const result = isTransactionLost ? this.#transactionRecovery.decideWithoutServer(request, transaction) : null;
    if (result !== null) return result;
    const { opened } = context.replayGate;
    if (opened === null || mustRetakeLocks(state) || state.hasUnresolvedLoss) return null;
    const isAutocommitRead = request.destination === 'replica' && state.status === 'I';
    return isAutocommitRead ? null : this.#waiter.blockOnCancellable(request, opened);
  }

  /** See {@link TransactionRecovery.replayOnConnection}. */
  replayOnConnection(
    request: ClientRequest,
    transaction: OpenTransaction,
    connection: BackendConnection,
  ): Promise<void> {
    return this.#transactionRecovery.replayOnConnection(request, transaction, connection);
  }
}
