// Decides whether a listener that has moved to the next primary may have missed a notification.
//
// PostgreSQL has no way to ask for earlier notifications. However, every transaction that notifies takes a transaction
// ID, even if it writes nothing (PreCommit_Notify in async.c). The listener has therefore missed nothing if every ID
// between its last delivery on the old primary and its LISTEN on the new one belongs to the promotion itself.

import type { Topology } from '../routing/topology.ts';

/** IDs are xid8 values in decimal. */
export interface ListenerMoveFacts {
  /** The term of the primary that was shut down. */
  readonly lostTerm: number;
  /** The listener has received the notifications of all transactions with a lower ID. */
  readonly deliveredBelowXid: string;
  /** The topology in which the listener has run LISTEN again. */
  readonly topology: Pick<Topology, 'term' | 'xidBoundary' | 'switchoverXidCount'>;
  /** One more than the highest ID that had ended after that LISTEN (pg_snapshot_xmax). */
  readonly xmax: string;
}

export function mayHaveMissedNotifications({
  lostTerm,
  deliveredBelowXid,
  topology,
  xmax,
}: ListenerMoveFacts): boolean {
  const { term, xidBoundary, switchoverXidCount } = topology;
  // Only a switchover passes on all of the old primary's WAL. Otherwise IDs may have been used without a trace.
  if (term !== lostTerm + 1 || switchoverXidCount === undefined) return true;
  return xidBoundary !== deliveredBelowXid || BigInt(xmax) !== BigInt(deliveredBelowXid) + BigInt(switchoverXidCount);
}
