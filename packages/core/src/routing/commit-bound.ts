// Finds a WAL position that is at or past every commit, but leaves out what open transactions have written since the
// last transaction ended. docs/internals/freshness.md has the argument for why a read needs no more than that.

import type { TimelinePosition } from './floors.ts';

/** The result of one probe of the primary. */
export interface PrimaryObservation {
  /**
   * Identifies the backend that answered. Only snapshots of one backend are compared, because a server may assign the
   * same transaction IDs again after a crash or a failover.
   */
  readonly backend: string;
  /** The text of pg_current_snapshot(): `xmin:xmax:xip,…`, with 64-bit transaction IDs. */
  readonly snapshot: string;
  /** A position at or past the commit record of every transaction that is visible in the snapshot. */
  readonly position: TimelinePosition;
}

/** A transaction that the router has committed, and that changed nothing. */
export interface EmptyCommit {
  readonly backend: string;
  readonly xid: bigint;
}

/**
 * Returns `current`, but with the position of `previous` if no transaction other than `emptyCommit` has ended between
 * the two. `previous` is the last result of this function, or null.
 */
export function advanceCommitBound(
  previous: PrimaryObservation | null,
  current: PrimaryObservation,
  emptyCommit: EmptyCommit | null,
): PrimaryObservation {
  if (previous?.backend !== current.backend || previous.position.timeline !== current.position.timeline) return current;
  if (previous.snapshot === current.snapshot) return previous;
  if (emptyCommit?.backend !== current.backend) return current;
  const [before, after] = [parseSnapshot(previous.snapshot), parseSnapshot(current.snapshot)];
  const isOnlyEnd =
    countEnded(after) === countEnded(before) + 1n &&
    !hasEnded(before, emptyCommit.xid) &&
    hasEnded(after, emptyCommit.xid);
  return isOnlyEnd ? { ...current, position: previous.position } : current;
}

/** Returns those of the transaction IDs (xid8, in decimal) that have not ended in the observation's snapshot. */
export function filterRunning(ids: readonly string[], observation: PrimaryObservation): readonly string[] {
  const snapshot = parseSnapshot(observation.snapshot);
  return ids.filter(id => !hasEnded(snapshot, BigInt(id)));
}

interface Snapshot {
  /** One more than the highest ID that has ended. */
  readonly xmax: bigint;
  /** The top-level transactions below `xmax` that have not ended. */
  readonly running: readonly bigint[];
}

function parseSnapshot(text: string): Snapshot {
  const [, xmax = '', running = ''] = text.split(':');
  return { xmax: BigInt(xmax), running: running === '' ? [] : running.split(',').map(BigInt) };
}

const hasEnded = ({ xmax, running }: Snapshot, xid: bigint): boolean => xid < xmax && !running.includes(xid);

const countEnded = ({ xmax, running }: Snapshot): bigint => xmax - BigInt(running.length);
