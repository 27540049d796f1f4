// Determines where a running standby's WAL ends. An election compares these positions to choose the new primary, so a
// position is reported only when it is certain.

import type { Lsn } from '@understudy/core/cluster';

/** The values read from a running standby, from which the end of its WAL is determined. */
export interface WalEndInputs {
  /** pg_last_wal_receive_lsn(), read before the replay position. */
  readonly receiveLsn: Lsn | null;
  readonly replayLsn: Lsn | null;
  /** The timeline that is being replayed. */
  readonly replayTimeline: number;
  /** pg_stat_wal_receiver.received_tli; null without a walreceiver. */
  readonly receivedTimeline: number | null;
  /** True if the startup process is waiting for more WAL. */
  readonly startupWaitsForWal: boolean;
  /** The newest timeline with a history file in pg_wal. */
  readonly newestTimeline: number;
}

export interface WalEnd {
  readonly timeline: number;
  readonly lsn: Lsn;
}

/**
 * Returns the position up to which a standby durably holds WAL, or null while that is uncertain.
 *
 * After a restart, `receiveLsn` is null, and replay is still working through WAL that was flushed and acknowledged
 * earlier, so `replayLsn` understates the end. The startup process requests streaming only after it has read all local
 * WAL (WaitForWALToBecomeAvailable in xlogrecovery.c). All local WAL has therefore been read once `receiveLsn` is set
 * or the startup process is waiting. Streaming resumes at the start of a segment, so `receiveLsn` may be behind
 * `replayLsn`, and the greater of the two is used.
 *
 * The end found by replay may be slightly lower than the position received before the restart, because an incomplete
 * last record is dropped. This loses no commit, since a commit is acknowledged only when its whole record has arrived.
 *
 * Received WAL may be on a newer timeline than replayed WAL, and only a running walreceiver reports the received
 * timeline. Without a walreceiver, the end is known only if no newer history file was fetched, or once everything has
 * been replayed.
 */
export function computeWalEnd(inputs: WalEndInputs): WalEnd | null {
  const { receiveLsn, replayLsn, replayTimeline, receivedTimeline } = inputs;
  if (replayLsn === null || (receiveLsn === null && !inputs.startupWaitsForWal)) return null;
  if (receiveLsn === null || receiveLsn <= replayLsn) return { timeline: replayTimeline, lsn: replayLsn };
  if (receivedTimeline !== null) return { timeline: receivedTimeline, lsn: receiveLsn };
  return inputs.newestTimeline <= replayTimeline ? { timeline: replayTimeline, lsn: receiveLsn } : null;
}
