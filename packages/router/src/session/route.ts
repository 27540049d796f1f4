import { type ConsistencyLevel, EVENTUAL } from '@understudy/core/routing';
import { describeReason, fitsReplicaTransaction, goOnAfterFailure } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import { type ClientUnit, isAboutSettings, looksLikeRead, namedStatements } from '../units/client-unit.ts';
import type { SessionState } from './session-state.ts';

/** Where a unit of work goes, as far as its session decides it. Which server that is, topology and freshness say. */
export type Route =
  /** What is under way must be answered first. */
  | { readonly kind: 'await' }
  /** More of a unit whose beginning a server has already. */
  | { readonly kind: 'continue' }
  /** The router answers by itself. */
  | { readonly kind: 'router' }
  /** To the replica on which its transaction is open. */
  | { readonly kind: 'transaction-replica' }
  /** Its transaction, which is open on a replica, must go on at the primary. */
  | { readonly kind: 'move'; readonly because: string }
  | { readonly kind: 'primary'; readonly because: string }
  /** To any server that is fresh enough; `level` null: as fresh as the session wishes. */
  | { readonly kind: 'read'; readonly level: ConsistencyLevel | null };

/** What else the decision depends on: the moment, and the cluster. */
export interface Moment {
  /** Units are under way on a server. */
  readonly isBusy: boolean;
  /** Transaction status once all of them have gone well. */
  readonly status: TransactionStatus;
  /** The server of the transaction that is open then; null: it is on none. */
  readonly transactionOn: 'primary' | 'replica' | null;
  /** A standby cluster takes no writes. */
  readonly cluster: 'takes-writes' | 'standby';
}

/** The next step for a unit. The order of the questions is the order in which the answers bind. */
export function routeOf(unit: ClientUnit, state: SessionState, moment: Moment): Route {
  const { isBusy, status, transactionOn, cluster } = moment;
  if (unit.sent > 0 && !unit.skipped) return { kind: 'continue' };
  if (unit.skipped || state.hasLoss || unit.texts.some(text => text.unit.demand === 'router')) {
    return { kind: isBusy ? 'await' : 'router' };
  }
  // What a transaction needs is known with its first statement: only then it begins on a server.
  if (transactionOn === null && state.isOfUnplaced(unit)) return { kind: isBusy ? 'await' : 'router' };
  if (status !== 'I') return inTransaction(unit, state, moment);
  const because = state.whyPrimary(unit);
  if (because !== null) return { kind: 'primary', because };
  // Behind a Flush there may come what needs the primary: it must find what was set before it, and see the same state where the transaction sees one.
  if (!unit.complete && (state.seesOneState || unit.texts.some(text => text.unit.leaves !== 'nothing')))
    return { kind: 'primary', because: 'more may follow in its transaction' };
  if (unit.demand === 'replica') return { kind: 'read', level: null };
  // A replica checks it as well, and the session has it wherever it goes.
  if (cluster === 'standby' && isAboutSettings(unit)) return { kind: 'read', level: EVENTUAL };
  // Nobody there can write, whatever a read leads to.
  if (cluster === 'standby' && looksLikeRead(unit)) return { kind: 'read', level: null };
  return { kind: 'primary', because: reasonOf(unit) };
}

function inTransaction(unit: ClientUnit, state: SessionState, { status, transactionOn, cluster }: Moment): Route {
  const { transaction } = state;
  // In a failed transaction every server says the same.
  const isRefused = status === 'E' && !goOnAfterFailure(namedStatements(unit));
  // In the middle of a unit it could not leave the replica any more, whatever follows. One that has a snapshot would lose more by leaving.
  const mayBeTrapped = !unit.complete && transaction?.unrepeatable === null && !state.keepsSnapshot(unit);
  const fits = cluster === 'standby' || isRefused || (unit.primaryBecause === null && !mayBeTrapped && fitsReplica(unit));
  if (transactionOn === 'replica') {
    // It was chained to one that was read only, and is not.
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

/** Whether a replica may run it within a read-only transaction. */
export function fitsReplica(unit: ClientUnit): boolean {
  return unit.kind !== 'function' && !unit.runsUnknown && unit.texts.every(text => fitsReplicaTransaction(text.unit));
}

/** Why the unit needs what it needs, for people. */
export function reasonOf(unit: ClientUnit): string {
  const text = unit.texts.find(t => t.unit.demand === unit.demand) ?? unit.texts[0];
  return describeReason(text?.unit.reason ?? { code: 'empty', detail: '' });
}
