// Observes and promotes a standby that has reached consistency but cannot be queried, because it accepts no
// connections. Such a standby can only be inspected through its files. Member reports call it `closed`.

import { join } from 'node:path';
import type { ReplicaServerReport, ServerReport } from '@understudy/core/cluster';
import { exists, type OsAccount, writeFileAtomically } from '@understudy/os';
import { loadReplicationSettings } from '../config/settings-files.ts';
import { readControlFile } from '../formats/control-file.ts';
import type { MemberPaths } from '../formats/layout.ts';
import { readTimelineHistory, reservePromotionTimeline } from '../formats/timeline-files.ts';
import { readWalEndFromFiles } from '../formats/wal-reader.ts';
import { findMissingWal } from './failure-cause.ts';
import { readLogFromOffset } from './log-file.ts';

/**
 * Tracks a standby through its files while it accepts no connections. One instance covers one run of the postmaster.
 *
 * A consistent standby refuses connections while a transaction is open that has more subtransactions than PostgreSQL
 * tracks in memory. No snapshot can be built until that transaction ends (ProcArrayApplyRecoveryInfo in procarray.c).
 * The standby still has all of its data, so it can be promoted.
 */
export class UnqueryableReplicaTracker {
  readonly #paths: MemberPaths;
  /** The offset in the log file at which the output of this postmaster run starts. */
  readonly #logOffset: number;
  /**
   * True if the standby cannot be receiving WAL: it was started without an upstream and has not been given one since.
   */
  #isIsolated: boolean;
  #isConsistent = false;
  #missingWal: string | null = null;
  #cachedReport: ReplicaServerReport | null = null;

  constructor(paths: MemberPaths, logOffset: number, isIsolated: boolean) {
    this.#paths = paths;
    this.#logOffset = logOffset;
    this.#isIsolated = isIsolated;
  }

  /**
   * Call when the standby gets an upstream or exits. From then on, the WAL end read from its files is no longer
   * reliable.
   */
  markMayReceiveWal(): void {
    this.#isIsolated = false;
  }

  /** Returns a symptom if the standby has no upstream, and lacks the WAL that would make it consistent. */
  async findMissingWal(): Promise<string | null> {
    if (!this.#isIsolated || (await this.isConsistent())) return null;
    this.#missingWal ??= findMissingWal((await readLogFromOffset(this.#paths.logFile, this.#logOffset)).text);
    return this.#missingWal;
  }

  async isConsistent(): Promise<boolean> {
    const { dataDirectory, logFile } = this.#paths;
    this.#isConsistent ||=
      (await exists(join(dataDirectory, 'standby.signal'))) && (await logShowsConsistency(logFile, this.#logOffset));
    return this.#isConsistent;
  }

  /**
   * If the standby is certain to receive no more WAL, reports it as a replica, with the end position of its WAL.
   * Otherwise reports it as starting.
   */
  async observe(): Promise<ReplicaServerReport | Extract<ServerReport, { kind: 'starting' }>> {
    const { dataDirectory } = this.#paths;
    if (this.#isIsolated) {
      const report = this.#cachedReport ?? (await readReportFromFiles(dataDirectory));
      if (report.walEnd !== null) this.#cachedReport = report;
      // The standby may have been given an upstream during the read.
      if (this.#isIsolated) return report;
    }
    // The standby has an upstream, so its WAL may grow at any moment.
    const { upstream } = await loadReplicationSettings(dataDirectory);
    return { kind: 'starting', closed: { followsAs: upstream?.applicationName ?? null } };
  }
}

async function logShowsConsistency(logFile: string, offset: number): Promise<boolean> {
  const { text } = await readLogFromOffset(logFile, offset);
  const start = text.lastIndexOf('starting PostgreSQL');
  return start >= 0 && text.includes('consistent recovery state reached', start);
}

async function readReportFromFiles(dataDirectory: string): Promise<ReplicaServerReport> {
  const end = await readWalEndFromFiles(dataDirectory);
  const timeline = end?.timeline ?? (await readControlFile(dataDirectory)).timeline;
  const history = await readTimelineHistory(dataDirectory, timeline);
  const walEnd = end && { ...end, history };
  return {
    kind: 'replica',
    timeline,
    history,
    walEnd,
    receiveLsn: null,
    replayLsn: null,
    receiver: null,
    replayPaused: false,
    followsAs: null,
  };
}

/**
 * Promotes a replica that accepts no connections, as pg_ctl does: writes the `promote` file and signals the postmaster.
 */
export async function promoteBySignal(
  account: OsAccount | null,
  dataDirectory: string,
  postmasterPid: number,
  timelines: { readonly currentTimeline: number; readonly targetTimeline: number | null },
): Promise<void> {
  if (timelines.targetTimeline !== null)
    await reservePromotionTimeline(account, dataDirectory, timelines.currentTimeline, timelines.targetTimeline);
  await writeFileAtomically(account, join(dataDirectory, 'promote'), '');
  process.kill(postmasterPid, 'SIGUSR1');
}
