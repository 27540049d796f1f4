// Decides what it means for requests that the primary does not answer. Only `decideOutageRule` interprets the state of
// an outage; all other code reads its result from `RouterView.outage`.

import type { LsnFloor } from './floors.ts';
import { getStandbyClusterSource, type Topology } from './topology.ts';

/** A failover takes less than this, and so does the pause of a primary that is only busy. */
export const LONG_OUTAGE_MS = 1_000;

/** There is no primary, or it does not answer the router's probes. A standby cluster has no outages. */
export interface PrimaryOutage {
  /** The outcome of the last quorum read. */
  readonly quorum: 'unknown' | 'reached' | 'missing';
  /** True after `LONG_OUTAGE_MS`. */
  readonly isLong: boolean;
  /** True once a replica has reached a quorum's floor, or the outage has become long while there was a replica. */
  readonly hasServingReplica: boolean;
}

/** What requests do at present. It is computed when the outage or the topology changes, and not for each request. */
export interface OutageRule {
  /** While this is false, no read uses the primary just to be quicker, and none is sent before its floor is known. */
  readonly primaryAnswers: boolean;
  /**
   * Where a read gets its floor. With `quorum`, nothing falls back to the primary. With `either`, the first quorum read
   * has not ended. With `none`, it has failed, so a read waits for the primary or for a later quorum.
   */
  readonly floorSource: 'primary' | 'either' | 'quorum' | 'none';
  /** Work that a replica can do leaves the primary, and an error that any server would give comes from a replica. */
  readonly avoidsPrimary: boolean;
  /** A read may use any replica, whatever its placement, and may accept a lower level if its own cannot be proved. */
  readonly lowersDemands: boolean;
  /** A read-only transaction with one snapshot runs on a replica, at the risk of error 40001. */
  readonly runsSnapshotsOnReplica: boolean;
  /** No floor can be expected soon, so lookups of roles and catalogs use the most advanced replica. */
  readonly lacksFloor: boolean;
  /** `status` shows the outage. A primary that is only busy often causes short ones. */
  readonly isReported: boolean;
}

const FLOOR_SOURCES = { unknown: 'either', reached: 'quorum', missing: 'none' } as const;

/** @param outage Null while the primary answers. */
export function decideOutageRule(outage: PrimaryOutage | null, topology: Topology): OutageRule {
  const { quorum = null, isLong = false, hasServingReplica = false } = outage ?? {};
  const isAbsent = outage !== null && topology.primary.kind === 'absent';
  return {
    primaryAnswers: outage === null,
    floorSource: quorum === null ? 'primary' : FLOOR_SOURCES[quorum],
    avoidsPrimary: hasServingReplica,
    lowersDemands: isLong,
    runsSnapshotsOnReplica: isLong && isAbsent,
    lacksFloor: getStandbyClusterSource(topology) !== null || (quorum === 'missing' && isLong),
    isReported: isLong || isAbsent,
  };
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
