// Polls one replica for its replay position on behalf of `PositionTracker`.

import { performance } from 'node:perf_hooks';
import type { Lsn, MemberId } from '@understudy/core/cluster';
import { isSilent, type ReplicaState, recordProbeSent } from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import { type ReplayStatus, WalPositionMonitor } from './position-monitor.ts';
import { ReadWaiters } from './read-waiters.ts';

/**
 * The polling interval while a read is waiting. It is a share of the time that the replica has made no
 * progress, within these limits. A replica that is paused or unresponsive is not polled at this rate.
 */
const FAST_POLL_INTERVAL_MS = { min: 1, max: 8, share: 1 / 8 } as const;
/** Maximum duration of a WAIT FOR LSN on the replica. */
const WAIT_FOR_LSN_TIMEOUT_MS = 50;

/**
 * Supplies the position that a {@link ReplicaPoller} waits for, and receives the poll results. Implemented by
 * `PositionTracker`.
 */
export interface ReplicaPollerOwner {
  readonly waiters: Pick<ReadWaiters, 'lowestAwaitedLsn' | 'highestAwaitedLsn'>;
  /** Reports a poll result. `timeline` is the replica's last known timeline at the time the poll was sent. */
  onReplayStatus(state: ReplicaState, probeId: number, timeline: number, replay: ReplayStatus): void;
  onPollAnswered(state: ReplicaState, sentAtMs: number): void;
}

/** One run of a replica's postmaster, during one term. A restart may undo replay, or follow a rewind. */
export interface ReplicaRun {
  readonly member: MemberId;
  readonly term: number;
  /** See `START_TIME_SQL`. Empty if unknown. */
  readonly startTime: string;
}

/**
 * Polls one replica, one query at a time: continuously while reads wait for it, otherwise only when `poll` is called.
 */
export class ReplicaPoller {
  readonly state: ReplicaState;
  readonly monitor: WalPositionMonitor;
  readonly #owner: ReplicaPollerOwner;
  /** When the poll in flight began, or null if there is none. */
  #polledAtMs: number | null = null;
  #isSilent = false;
  #timer: NodeJS.Timeout | undefined;
  /** The position at which waiting reads have found the replica, and since when. Null while no read waits for it. */
  #stuck: { readonly lsn: Lsn; readonly sinceMs: number } | null = null;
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
    if (this.#polledAtMs === null && !this.#ended) return this.#poll();
  }

  async #poll(): Promise<void> {
    const sentAtMs = (this.#polledAtMs = performance.now());
    if (this.#timer !== undefined) this.#timer = void clearTimeout(this.#timer);
    const { lowestAwaitedLsn } = this.#owner.waiters;
    if (lowestAwaitedLsn !== null && this.monitor.canWaitForReplay)
      await this.monitor.waitForReplay(lowestAwaitedLsn, WAIT_FOR_LSN_TIMEOUT_MS).catch(() => null);
    const probeId = recordProbeSent(this.state.probes);
    // Read the timeline before the query. A replica only moves to newer timelines, so the returned LSN is never
    // attributed to a timeline that the replica had not reached yet.
    const { timeline } = this.state.server;
    const replay = await this.monitor.fetchReplayStatus().catch(() => null);
    this.#polledAtMs = null;
    this.#isSilent = false;
    if (this.#ended) return;
    // The poll failed, so the replica may have restarted. A restart can move the replay position backwards, so the last
    // known position is no longer valid.
    if (replay === null) return void (this.state.observedAtMs = Number.NEGATIVE_INFINITY);
    this.#startTime = replay.startTime;
    this.#owner.onReplayStatus(this.state, probeId, timeline, replay);
    this.#owner.onPollAnswered(this.state, sentAtMs);
    if (!replay.paused && this.#isAwaited()) this.#schedulePoll(replay.lsn);
    else this.#stuck = null;
  }

  /** See `ReplicaCondition.silentMs`. */
  get silentMs(): number {
    return this.#isSilent ? performance.now() - this.#polledAtMs! : 0;
  }

  /** Returns true if the replica has just turned out to be silent. It then takes no reads until it answers. */
  checkSilence(answeredPollSentAtMs: number): boolean {
    if (this.#isSilent || this.#polledAtMs === null) return false;
    this.#isSilent = isSilent(this.#polledAtMs, this.monitor.clock.roundTripMs, answeredPollSentAtMs);
    if (this.#isSilent) this.state.observedAtMs = Number.NEGATIVE_INFINITY;
    return this.#isSilent;
  }

  #schedulePoll(lsn: Lsn): void {
    const { min, max, share } = FAST_POLL_INTERVAL_MS;
    const nowMs = performance.now();
    if (this.#stuck?.lsn !== lsn) this.#stuck = { lsn, sinceMs: nowMs };
    const intervalMs = Math.max(min, Math.min(max, share * (nowMs - this.#stuck.sinceMs)));
    this.#timer = setTimeout(() => this.#isAwaited() && this.poll(), intervalMs);
  }

  /** Returns true if a poll could tell nothing new to a read that needs `lsn`. This does not prove freshness. */
  hasReplayed(lsn: Lsn): boolean {
    const { position, server, observedAtMs, replayPaused, exceedsLagLimit } = this.state;
    const isCurrent = position.timeline === server.timeline && Number.isFinite(observedAtMs);
    return isCurrent && position.lsn >= lsn && !replayPaused && !exceedsLagLimit;
  }

  #isAwaited(): boolean {
    const lsn = this.#owner.waiters.highestAwaitedLsn;
    return lsn !== null && !this.hasReplayed(lsn);
  }

  end(): void {
    this.#ended = true;
    this.monitor.end();
  }
}
