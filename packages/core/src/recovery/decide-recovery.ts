// The one function that decides what follows the loss of a backend connection.
//
// Its invariant: whatever clients observe across a failover, one PostgreSQL server that restarted, or one that never
// went down, could have shown them. Work runs again only where no client can tell, and fails with an error otherwise.
// A session that has lost state is closed before its work is recovered; see `decideOnLostSessionState`.

import { decideAfterConnectionLoss } from './connection-loss.ts';
import type {
  ConnectionLossDecision,
  RecoveryDecision,
  RequestRecoveryDecision,
  TransactionRecoveryDecision,
} from './decisions.ts';
import type { ConnectionLossFacts, RecoveryFacts, RequestRecoveryFacts, TransactionRecoveryFacts } from './facts.ts';
import { decideForLostRequest } from './lost-request.ts';
import { decideForLostTransaction } from './lost-transaction.ts';

/**
 * Returns the next step of a recovery. The router calls this function when a connection is lost, then for each request
 * that was queued again, and then for the open transaction. After a `check` or a `replay`, the router adds the result
 * to the facts and calls the function again.
 */
export function decideRecovery(facts: ConnectionLossFacts): ConnectionLossDecision;
export function decideRecovery(facts: RequestRecoveryFacts): RequestRecoveryDecision;
export function decideRecovery(facts: TransactionRecoveryFacts): TransactionRecoveryDecision;
export function decideRecovery(facts: RecoveryFacts): RecoveryDecision {
  switch (facts.stage) {
    case 'connection':
      return decideAfterConnectionLoss(facts);
    case 'request':
      return decideForLostRequest(facts);
    case 'transaction':
      return decideForLostTransaction(facts);
  }
}
