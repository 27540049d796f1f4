// The types that describe one read to the routing code: the commits it must see and how it asks to be routed.

import type { MemberId } from '../cluster/member.ts';
import type { ConsistencyLevel } from './consistency-levels.ts';
import type { Floor } from './floors.ts';

/**
 * The commits that one read must see. The barrier is fixed when the read begins, so commits acknowledged while the read
 * waits do not delay it further.
 */
export interface ReadBarrier {
  /** ID of the primary's probe whose result covers all commits before the read. */
  readonly probeId: number;
  /** That probe's result, or null until it arrives. */
  floor: Floor | null;
}

/** The routing options of one read. */
export interface ReadRequest {
  readonly preference: 'auto' | 'primary' | 'replica';
  readonly level: ConsistencyLevel;
  readonly waitedMs: number;
  /**
   * A server to which a batch of multiplexed reads is about to be written, in a packet that has space for this read
   * too. Null if there is none.
   */
  readonly batchReplicaId: MemberId | null;
}
