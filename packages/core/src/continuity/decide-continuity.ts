// The one function that decides what follows the loss of a backend connection.
//
// Its invariant: whatever clients observe across a failover, one PostgreSQL server that restarted, or one that never
// went down, could have shown them. Work runs again only where no client can tell, and fails with an error otherwise.
// A session that has lost state is closed before its work is continued; see `decideOnLostSessionState`.

import { decideAfterConnectionLoss } from './connection-loss.ts';
import type {
  ConnectionLossDecision,
  ContinuityDecision,
  RequestContinuityDecision,
  TransactionContinuityDecision,
} from './decisions.ts';
import type {
  ConnectionLossFacts,
  ContinuityFacts,
  RequestContinuityFacts,
  TransactionContinuityFacts,
} from './facts.ts';
import { decideForLostRequest } from './lost-request.ts';
import { decideForLostTransaction } from './lost-transaction.ts';

/**
 * Returns the next step after a loss. The router calls this function when a connection is lost, then for each request
 * that was queued again, and then for the open transaction. After a `check` or a `replay`, the router adds the result
 * to the facts and calls the function again.
 */
export function decideContinuity(facts: ConnectionLossFacts): ConnectionLossDecision;
export function decideContinuity(facts: RequestContinuityFacts): RequestContinuityDecision;
export function decideContinuity(facts: TransactionContinuityFacts): TransactionContinuityDecision;
export function decideContinuity(facts: ContinuityFacts): ContinuityDecision {
  switch (facts.stage) {
    case 'connection':
      return decideAfterConnectionLoss(facts);
    case 'request':
      return decideForLostRequest(facts);
    case 'transaction':
      return decideForLostTransaction(facts);
  }
}
