// The routing decision for a request, as a pure function of the request, the session and the current context. It chooses the kind of destination. Topology and freshness then select the server.

import { type ConsistencyLevel, EVENTUAL } from '@understudy/core/routing';
import { describeReason, fitsReplicaTransaction, goOnAfterFailure } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import { type ClientUnit, isAboutSettings, looksLikeRead, namedStatements } from '../units/client-unit.ts';
import type { SessionState } from './session-state.ts';

/** Where a request goes next. */
export type Route =
  /** Wait until the in-flight requests have completed. */
  | { readonly kind: 'await' }
  /** Send more of a request whose first messages are already on a backend. */
  | { readonly kind: 'continue' }
  /** The router responds itself. */
  | { readonly kind: 'router' }
  /** Send to the replica on which the transaction is open. */
  | { readonly kind: 'transaction-replica' }
  /** Move the transaction from its replica to the primary. */
  | { readonly kind: 'move'; readonly because: string }
  | { readonly kind: 'primary'; readonly because: string }
  /** Send to any server that is fresh enough. A null `level` means the session's consistency level. */
  | { readonly kind: 'read'; readonly level: ConsistencyLevel | null };

/** The state of the pipeline and the cluster at the time of a routing decision. */
export interface Moment {
  /** The session has requests in flight. */
  readonly isBusy: boolean;
  /** Transaction status after those requests, if all succeed. */
  readonly status: TransactionStatus;
  /** Role of the server on which a transaction will be open then. Null if there is none. */
  readonly transactionOn: 'primary' | 'replica' | null;
  /** A standby cluster accepts no writes. */
  readonly cluster: 'takes-writes' | 'standby';
}

/** Returns the next step for a request. The checks are in order of precedence. */
export function routeOf(unit: ClientUnit, state: SessionState, moment: Moment): Route {
  const { isBusy, status, transactionOn, cluster } = moment;
  if (unit.sent > 0 && !unit.skipped) return { kind: 'continue' };
  if (unit.skipped || state.hasLoss || unit.texts.some(text => text.unit.demand === 'router')) {
    return { kind: isBusy ? 'await' : 'router' };
  }
  // A transaction starts on a backend only with its first statement, which shows which server it needs.
  if (transactionOn === null && state.isOfUnplaced(unit)) return { kind: isBusy ? 'await' : 'router' };
  if (status !== 'I') return inTransaction(unit, state, moment);
  const because = state.whyPrimary(unit);
  if (because !== null) return { kind: 'primary', because };
  // Messages after a Flush may need the primary. They must see the settings made before them, and the same snapshot if the transaction keeps one.
  if (!unit.complete && (state.seesOneState || unit.texts.some(text => text.unit.leaves !== 'nothing')))
    return { kind: 'primary', because: 'more may follow in its transaction' };
  if (unit.demand === 'replica') return { kind: 'read', level: null };
  // A replica validates settings just as well, and the session takes them to any server.
  if (cluster === 'standby' && isAboutSettings(unit)) return { kind: 'read', level: EVENTUAL };
  // Nothing can write in a standby cluster, whatever code a read calls.
  if (cluster === 'standby' && looksLikeRead(unit)) return { kind: 'read', level: null };
  return { kind: 'primary', because: reasonOf(unit) };
}

function inTransaction(unit: ClientUnit, state: SessionState, { status, transactionOn, cluster }: Moment): Route {
  const { transaction } = state;
  // In a failed transaction, every server returns the same error.
  const isRefused = status === 'E' && !goOnAfterFailure(namedStatements(unit));
  // A transaction cannot leave its replica in the middle of a request, whatever follows. One that has a snapshot stays anyway, because it would lose more by leaving.
  const mayBeTrapped = !unit.complete && transaction?.unrepeatable === null && !state.keepsSnapshot(unit);
  const fits = cluster === 'standby' || isRefused || (unit.primaryBecause === null && !mayBeTrapped && fitsReplica(unit));
  if (transactionOn === 'replica') {
    // The transaction was chained to a read-only one, but is not read-only itself.
    if (status === 'T' && transaction !== null && transaction.modes !== null && !state.mayRunOnReplica(transaction, cluster)) {
      return { kind: 'move', because: 'in a transaction' };
    }
    return fits ? { kind: 'transaction-replica' } : { kind: 'move', because: reasonOf(unit) };
  }
  if (transactionOn === 'primary' || transaction === null) return { kind: 'primary', because: 'in a transaction' };
  const mayBegin = transaction.done.every(({ unit: done }) => fitsReplica(done)) && state.mayRunOnReplica(transaction, cluster);
  if (!fits || !mayBegin) return { kind: 'primary', because: 'in a transaction' };
  const because = state.whyPrimary(unit);
  return because === null ? { kind: 'read', level: null } : { kind: 'primary', because };
}

/** Returns true if a replica may run the request inside a read-only transaction. */
export function fitsReplica(unit: ClientUnit): boolean {
  return unit.kind !== 'function' && !unit.runsUnknown && unit.texts.every(text => fitsReplicaTransaction(text.unit));
}

/** Returns a human-readable reason for the kind of server that the request needs. */
export function reasonOf(unit: ClientUnit): string {
  const text = unit.texts.find(t => t.unit.demand === unit.demand) ?? unit.texts[0];
  return describeReason(text?.unit.reason ?? { code: 'empty', detail: '' });
}
