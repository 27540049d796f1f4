// Polls one replica for its replay position on behalf of `PositionTracker`.

import type { Lsn, MemberId } from '@understudy/core/cluster';
import { type ReplicaState, recordProbeSent } from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import { type ReplayStatus, WalPositionMonitor } from './position-monitor.ts';

/** Polling interval while a read is waiting. A replica that is paused or unresponsive is not polled at this rate. */
const FAST_POLL_INTERVAL_MS = 1;
/** Maximum duration of a WAIT FOR LSN on the replica. */
const WAIT_FOR_LSN_TIMEOUT_MS = 50;

/**
 * Supplies the position that a {@link ReplicaPoller} waits for, and receives the poll results. Implemented by
 * `PositionTracker`.
 */
export interface ReplicaPollerOwner {
  /** The lowest position that a read is waiting for, or null. */
  readonly lowestAwaitedLsn: Lsn | null;
  /** Reports a poll result. `timeline` is the replica's last known timeline at the time the poll was sent. */
  onReplayStatus(state: ReplicaState, probeId: number, timeline: number, replay: ReplayStatus): void;
}

/** One run of a replica's postmaster, during one term. A restart may undo replay, or follow a rewind. */
export interface ReplicaRun {
  readonly member: MemberId;
  readonly term: number;
  /** See `START_TIME_SQL`. Empty if unknown. */
  readonly startTime: string;
}

/**
 * Polls one replica, one query at a time: continuously while reads are waiting, otherwise only when `poll` is called.
 */
export class ReplicaPoller {
  readonly state: ReplicaState;
  readonly monitor: WalPositionMonitor;
  readonly #owner: ReplicaPollerOwner;
  #isPolling = false;
  #ended = false;
  #startTime = '';
  #run: ReplicaRun | null = null;

  constructor(state: ReplicaState, options: RouterOptions, owner: ReplicaPollerOwner) {
    this.state = state;
    this.monitor = new WalPositionMonitor(state.server, options);
    this.#owner = owner;
  }

  /** Returns the replica's current run. Equal runs are usually the same object. */
  getRun(term: number): ReplicaRun {
    if (this.#run?.term !== term || this.#run.startTime !== this.#startTime)
      this.#run = { member: this.state.server.id, term, startTime: this.#startTime };
    return this.#run;
  }

  /** Resolves when the poll has ended. Returns nothing if one is already in flight. */
  poll(): Promise<void> | void {
    if (!this.#isPolling && !this.#ended) return this.#poll();
  }

  async #poll(): Promise<void> {
    this.#isPolling = true;
    const replay = await this.#fetchStatus().catch(() => null);
    this.#isPolling = false;
    if (this.#ended) return;
    // The poll failed, so the replica may have restarted. A restart can move the replay position backwards, so the last
    // known position is no longer valid.
    if (replay === null) this.state.observedAtMs = Number.NEGATIVE_INFINITY;
    else if (!replay.paused && this.#owner.lowestAwaitedLsn !== null)
      setTimeout(() => this.#owner.lowestAwaitedLsn !== null && this.poll(), FAST_POLL_INTERVAL_MS);
  }

  end(): void {
    this.#ended = true;
    this.monitor.end();
  }

  async #fetchStatus(): Promise<ReplayStatus | null> {
    const { lowestAwaitedLsn } = this.#owner;
    if (lowestAwaitedLsn !== null) await this.monitor.waitForReplay(lowestAwaitedLsn, WAIT_FOR_LSN_TIMEOUT_MS);
    const probeId = recordProbeSent(this.state.probes);
    // Read the timeline before the query. A replica only moves to newer timelines, so the returned LSN is never
    // attributed to a timeline that the replica had not reached yet.
    const { timeline } = this.state.server;
    const replay = await this.monitor.fetchReplayStatus();
    if (replay !== null) this.#startTime = replay.startTime;
    if (replay !== null && !this.#ended) this.#owner.onReplayStatus(this.state, probeId, timeline, replay);
    return replay;
  }
}
