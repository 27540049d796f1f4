// The types that describe one read to the routing code: the commits that the read must see, and its routing options.

import type { MemberId } from '../cluster/member.ts';
import type { ConsistencyLevel } from './consistency-levels.ts';
import type { LsnFloor } from './floors.ts';

/**
 * The commits that one read must see. The barrier is fixed when the read begins, so later commits do not prolong the
 * read's wait for a fresh replica.
 */
export interface ReadBarrier {
  /**
   * ID of the probe (a query for the primary's WAL position) that will return a position at or past all commits
   * acknowledged before the read began.
   */
  readonly probeId: number;
  /** The result of that probe, which is the minimum LSN that the read must see. Null until the result arrives. */
  floor: LsnFloor | null;
}

/** The routing options of one read. */
export interface ReadRoutingOptions {
  readonly preference: 'auto' | 'primary' | 'replica';
  readonly level: ConsistencyLevel;
  readonly waitedMs: number;
  /**
   * The replica to which a batch of other multiplexed reads is about to be sent, if the batch's packet has room for
   * this read too. Null otherwise.
   */
  readonly batchReplicaId: MemberId | null;
}
