// Describes a period in which the primary does not answer, as far as it matters for reads.

import type { LsnFloor } from './floors.ts';

/** A failover takes less than this, and so does the pause of a primary that is only busy. */
export const LONG_OUTAGE_MS = 1_000;

/** There is no primary, or it does not answer the router's probes. A standby cluster has no outages. */
export interface PrimaryOutage {
  /** The outcome of the last quorum read. While it is `reached`, reads get their floors from the replicas. */
  readonly quorum: 'unknown' | 'reached' | 'missing';
  /** True after `LONG_OUTAGE_MS`. From then on a read may accept a lower level, or the risk of error 40001. */
  readonly isLong: boolean;
  /** Reads leave the primary once a replica has reached a quorum's floor, or a long outage has begun with a replica. */
  readonly avoidsPrimary: boolean;
}

/** The result of a quorum read: a floor, or a clause that says why there is none. */
export type QuorumReadResult = { readonly floor: LsnFloor } | { readonly obstacle: string };

/** What a router does with `strong` reads during an outage. */
export interface OutageReads {
  readonly state: 'fresh' | 'stale' | 'waiting';
  /** Why their freshness cannot be proved, as a clause. Absent if they are `fresh`. */
  readonly reason?: string | undefined;
}

/** Returns a sentence on what clients meet during the outage. */
export function describeOutage({ state, reason }: OutageReads): string {
  if (state === 'fresh') return 'Writes wait, reads go on.';
  return state === 'stale'
    ? `Writes wait, and READS MAY BE STALE, because ${reason}.`
    : `Writes and strong reads wait, because ${reason}.`;
}
