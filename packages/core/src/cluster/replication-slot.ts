// Replication slots, as the agent observes them and as a switchover hands them to the next primary.

import type { Lsn } from './lsn.ts';
import type { MemberId } from './member.ts';

/** One row of pg_replication_slots. Transaction IDs are 32-bit values that wrap around. */
export interface ReplicationSlot {
  readonly name: string;
  readonly kind: 'physical' | 'logical';
  readonly active: boolean;
  /**
   * True for a slot that ends with its session. A copy that PostgreSQL synchronizes to a replica is also temporary
   * until it could be used after a promotion.
   */
  readonly temporary: boolean;
  /** True if PostgreSQL has invalidated the slot, usually because the slot retained too much WAL. */
  readonly isLost: boolean;
  /** The oldest WAL that the slot retains. Null if it retains none. */
  readonly restartLsn: Lsn | null;
  /** The position that a logical slot's consumer has confirmed. Null for a physical slot, and during creation. */
  readonly confirmedLsn: Lsn | null;
  /** VACUUM keeps the rows that this transaction can see. Null if the slot retains no rows. */
  readonly xmin: number | null;
  /** Like `xmin`, but only for the system catalogs. */
  readonly catalogXmin: number | null;
  /** True for a logical slot that PostgreSQL synchronizes to the replicas (PostgreSQL 17 and later). */
  readonly failover: boolean;
  /** True for a logical slot that began as a copy of a primary's slot (PostgreSQL 17 and later). */
  readonly synced: boolean;
}

/** True for a logical slot that is completely created and outlives its session. */
export function isPersistentLogicalSlot(slot: ReplicationSlot): boolean {
  return slot.kind === 'logical' && !slot.temporary && slot.confirmedLsn !== null;
}

/** The final state of a logical slot on a primary that has shut down. LSNs are text, as the cluster state is JSON. */
export interface HandedOverSlot {
  readonly name: string;
  readonly restartLsn: string;
  readonly confirmedLsn: string;
}

/** The logical slots of a primary that has shut down cleanly, with the files that decoding from them needs. */
export interface LogicalSlotFiles {
  readonly slots: readonly HandedOverSlot[];
  /** File contents in base64, by path relative to the data directory. */
  readonly files: Readonly<Record<string, string>>;
}

/** The logical slots on their way from the old primary to the new one. It exists only during a switchover. */
export interface SlotHandover extends LogicalSlotFiles {
  readonly from: MemberId;
  /** The timeline and the start of the old primary's shutdown checkpoint. The files are valid only at that point. */
  readonly timeline: number;
  readonly checkpointLsn: string;
}

/** Matches every path that `LogicalSlotFiles.files` may contain. */
export const SLOT_FILE_PATH: RegExp =
  /^(?:pg_replslot\/[a-z0-9_]{1,63}\/state|pg_logical\/snapshots\/[0-9A-F]+-[0-9A-F]+\.snap|pg_logical\/mappings\/map-[0-9A-Fa-f_-]+)$/;
