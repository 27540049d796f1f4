// Decides how many values of a sequence a new primary skips, because the old one may have handed them out.
//
// One WAL record of a sequence covers the values of several calls (nextval_internal in sequence.c). Only the
// transaction that writes the record waits for the standbys. The calls of other connections return at once, and one of
// them then writes the next record. Each connection of the old primary can therefore account for one lost record.

import type { TermRecord } from './state.ts';
import { beginsWithNewData } from './wording/primary-change.ts';

/** As in sequence.c: one WAL record of a sequence covers its CACHE and this many further values. */
export const SEQ_LOG_VALS = 32n;
/** Beyond one record, a skip takes at most this fraction of the values that are left, so that many failovers fit. */
const SHARE_DIVISOR = 16n;
/** A shorter skip is made with nextval, because another client could overtake a setval. */
const MIN_SETVAL_VALUES = 1000n;
/** Bounds the work for one sequence. */
const MAX_CALLS = 100_000n;

/** The settings that limit the processes which can run SQL. A standby's values are at least those of its primary. */
export const BACKEND_LIMITS = ['max_connections', 'max_worker_processes', 'max_wal_senders'] as const;

/**
 * Returns how many WAL records of each sequence a failover skips, given the values of `BACKEND_LIMITS`. The last one is
 * for a copied database, whose sequences hand out their first values without a record.
 */
export function countSkippedRecords(limits: Readonly<Record<string, unknown>>): number {
  return BACKEND_LIMITS.reduce((sum, name) => sum + Number(limits[name]), 1);
}

export interface SequenceState {
  readonly lastValue: bigint;
  readonly increment: bigint;
  readonly min: bigint;
  readonly max: bigint;
  readonly cache: bigint;
  readonly cycles: boolean;
  /** True if another transaction may be drawing values. */
  readonly isInUse: boolean;
}

/** `isComplete` is false if the skip covers fewer records than were asked for. */
export type SequenceSkip = { readonly isComplete: boolean } & (
  | { readonly kind: 'none' }
  /** Adds `distance` to the last value, which takes the same time for any distance. */
  | { readonly kind: 'setval'; readonly distance: bigint }
  /** Calls nextval this often, and then takes one more CACHE. That can never move the sequence backwards. */
  | { readonly kind: 'nextval'; readonly calls: bigint }
);

/** Returns how to skip the values of this many WAL records, or as many of them as the sequence can spare. */
export function planSequenceSkip(sequence: SequenceState, records: number): SequenceSkip {
  const { lastValue, increment, min, max, cache, cycles, isInUse } = sequence;
  const [step, end] = increment > 0n ? [increment, max] : [-increment, min];
  const left = (end - lastValue) / increment;
  const wanted = BigInt(records) * (cache + SEQ_LOG_VALS);
  // Calls take whole caches, so they cannot skip less for one record.
  const least = ((SEQ_LOG_VALS + cache - 1n) / cache + 1n) * cache;
  // The old primary may itself have wrapped, so a skip may do that too if it is a small part of the cycle.
  const mayWrapBy = cycles ? (max - min) / step / SHARE_DIVISOR : 0n;
  if (left < 2n * cache + SEQ_LOG_VALS && mayWrapBy < least) return { kind: 'none', isComplete: false };
  const affordable = wanted <= mayWrapBy || wanted <= left / SHARE_DIVISOR ? wanted : left / SHARE_DIVISOR;
  const values = affordable > least ? affordable : least;
  const isComplete = values >= wanted;
  if (!isInUse && values >= MIN_SETVAL_VALUES && values < left)
    return { kind: 'setval', distance: values * increment, isComplete };
  return values - cache > MAX_CALLS
    ? { kind: 'nextval', calls: MAX_CALLS, isComplete: false }
    : { kind: 'nextval', calls: values - cache, isComplete };
}

/**
 * Returns why the primary before this election may have used more WAL records of a sequence than it had connections, as
 * a clause. Returns null if it was seen to stop, in which case its WAL is counted when it rejoins.
 */
export function findSequenceSkipDoubt(election: Pick<TermRecord, 'trigger' | 'isLossless'> | undefined): string | null {
  if (election === undefined || beginsWithNewData(election)) return null;
  if (election.isLossless === false) return 'its commits may have waited for no standby';
  return ['primary-lost', 'primary-unheard', 'operator'].includes(election.trigger)
    ? 'it may have gone on running unseen, with a bulk insert or with transactions that rolled back'
    : null;
}
