// What agents and routers share about the advance of a new primary's sequences, which goes on after its term has been
// established. The rule records the work that is due, and the primary's report shows the progress. See
// docs/internals/failover.md.

import type { QuorumRule, SequenceAdvanceScope } from './rule.ts';

/**
 * A router asks the agent to do a database next by taking a shared advisory lock on the primary, with this number and
 * the database's OID as its two keys. Nobody waits for such a lock, and it affects only the order of the work.
 */
export const SEQUENCE_REQUEST_LOCK_CLASS = 0x55_53_45_51;

/** Returns which sequences the rule's primary has yet to advance, or null if none. */
export function getDueSequenceAdvance({ term, established, sequenceAdvance }: QuorumRule): SequenceAdvanceScope | null {
  if (sequenceAdvance?.term === term) return sequenceAdvance.scope;
  // A term that records nothing begins with a full advance.
  return established ? null : 'all';
}

/** The progress of an advance that clients wait for. */
export interface SequenceAdvanceProgress {
  /** The OIDs of the databases that a router has asked for, and in which clients may draw values. */
  readonly readyDatabases: readonly string[];
}

/** The IDs (xid8, in decimal) of the advance's transactions, which lock no rows of a client. */
export interface AgentXids {
  /** In ascending order, with gaps between them. Both ends belong to a range. */
  readonly ranges: readonly (readonly [first: string, last: string])[];
  /** IDs from this one on may still be added. Absent if none will. */
  readonly incompleteFrom?: string;
}

export function addToXidRanges(ranges: AgentXids['ranges'], xid: bigint): AgentXids['ranges'] {
  const first = ranges.find(([, last]) => BigInt(last) + 1n === xid)?.[0] ?? String(xid);
  const last = ranges.find(([first]) => BigInt(first) - 1n === xid)?.[1] ?? String(xid);
  return [
    ...ranges.filter(range => BigInt(range[1]) < BigInt(first)),
    [first, last],
    ...ranges.filter(range => BigInt(range[0]) > BigInt(last)),
  ];
}

/** Returns the IDs that are not known to be the agent's. `mayShrink` is true if a later report may remove them all. */
export function withoutAgentXids(
  xids: readonly bigint[],
  { ranges, incompleteFrom }: AgentXids = { ranges: [] },
): { readonly others: readonly bigint[]; readonly mayShrink: boolean } {
  const others = xids.filter(xid => !ranges.some(([first, last]) => BigInt(first) <= xid && xid <= BigInt(last)));
  const mayShrink =
    incompleteFrom !== undefined && others.length > 0 && others.every(xid => xid >= BigInt(incompleteFrom));
  return { others, mayShrink };
}
