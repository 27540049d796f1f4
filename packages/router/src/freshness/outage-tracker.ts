// Gets floors from a quorum of replicas while the primary does not answer, and keeps the `PrimaryOutage` from which
// `decideOutageRule` follows. `core/src/failover/election/quorum-read.ts` has the argument.
//
// A quorum read takes the ID of a probe, and answers that probe in the primary's place. It serves all reads that began
// before it.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  LONG_OUTAGE_MS,
  type LsnFloor,
  nextProbeId,
  type PrimaryOutage,
  type ProbeCounters,
  type QuorumReadResult,
  recordProbeSent,
} from '@understudy/core/routing';
import { raceTimeout } from '@understudy/os';
import type { SharedCommitCounter } from './shared-commit-counter.ts';

/** The store also carries the election, so quorum reads begin at most this often. */
const MIN_QUORUM_READ_INTERVAL_MS = 5;
/** A client that arrives during a slow quorum read would otherwise wait for two of them in a row. */
const OVERLAP_AFTER_MS = 50;
const MAX_QUORUM_READS = 4;

/** Implemented by `PositionTracker`. */
export interface OutageTrackerOwner {
  readonly probes: ProbeCounters;
  /** True if a usable replica has been seen to reach the latest floor. */
  readonly hasFreshReplica: boolean;
  readonly hasReplicas: boolean;
  /** `startedAtMs` is on the monotonic clock. */
  onQuorumFloor(probeId: number, floor: LsnFloor, startedAtMs: number): void;
  onOutageChange(): void;
}

/** The state of one router's outage. */
export class OutageTracker {
  /** Null while the primary answers. Each change replaces the object. */
  outage: PrimaryOutage | null = null;
  /** When the outage began, on the monotonic clock. */
  sinceMs = 0;
  /** Why the quorum was last `missing`. */
  obstacle = '';
  readonly #owner: OutageTrackerOwner;
  readonly #readQuorum: () => Promise<QuorumReadResult>;
  readonly #commits: SharedCommitCounter;
  #longTimer: NodeJS.Timeout | undefined;
  readonly #reads = new Set<Promise<void>>();
  #isStartingReads = false;
  #isReadWanted = false;
  #lastSentId = 0;
  #lastEndedId = 0;

  constructor(owner: OutageTrackerOwner, readQuorum: () => Promise<QuorumReadResult>, commits: SharedCommitCounter) {
    this.#owner = owner;
    this.#readQuorum = readQuorum;
    this.#commits = commits;
  }

  /** Begins or ends the outage. The caller acts on the change itself. */
  setPrimaryAway(isAway: boolean): void {
    if (isAway === (this.outage !== null)) return;
    clearTimeout(this.#longTimer);
    this.outage = isAway ? { quorum: 'unknown', isLong: false, hasServingReplica: false } : null;
    if (!isAway) return;
    this.sinceMs = performance.now();
    this.#longTimer = setTimeout(() => {
      this.#change({ isLong: true, hasServingReplica: this.outage!.hasServingReplica || this.#owner.hasReplicas });
    }, LONG_OUTAGE_MS).unref();
  }

  /** A quorum that was missing may be there in a new topology. The caller acts on the change itself. */
  onTopology(): void {
    if (this.outage?.quorum === 'missing') this.outage = { ...this.outage, quorum: 'unknown' };
  }

  /** Call this when the floor or a replica's position has changed. */
  checkReplicas(): void {
    if (this.outage?.quorum === 'reached' && !this.outage.hasServingReplica && this.#owner.hasFreshReplica)
      this.#change({ hasServingReplica: true });
  }

  /** During an outage, ensures that a quorum read with this probe ID or a later one is made. */
  requestProbe(probeId: number = nextProbeId(this.#owner.probes)): void {
    if (this.outage === null || (this.#lastSentId > this.#lastEndedId && probeId <= this.#lastSentId)) return;
    this.#isReadWanted = true;
    if (!this.#isStartingReads) void this.#readWhileWanted();
  }

  async #readWhileWanted(): Promise<void> {
    this.#isStartingReads = true;
    while (this.#isReadWanted && this.outage !== null) {
      this.#isReadWanted = false;
      const read = this.#read().finally(() => this.#reads.delete(read));
      this.#reads.add(read);
      await Promise.all([raceTimeout(read, OVERLAP_AFTER_MS), sleep(MIN_QUORUM_READ_INTERVAL_MS)]);
      if (this.#reads.size === MAX_QUORUM_READS) await Promise.race(this.#reads);
    }
    this.#isStartingReads = false;
  }

  async #read(): Promise<void> {
    const [probeId, startedAtMs] = [recordProbeSent(this.#owner.probes), performance.now()];
    this.#lastSentId = probeId;
    const result = this.#coverUnreplicatedCommits(await this.#readQuorum());
    const isOvertaken = probeId < this.#lastEndedId;
    this.#lastEndedId = Math.max(this.#lastEndedId, probeId);
    if (this.outage === null || (isOvertaken && 'obstacle' in result)) return;
    if ('floor' in result) this.#owner.onQuorumFloor(probeId, result.floor, startedAtMs);
    else this.obstacle = result.obstacle;
    const quorum = 'floor' in result ? 'reached' : 'missing';
    if (quorum !== this.outage.quorum) this.#change({ quorum });
    this.checkReplicas();
  }

  /** A quorum need not have a commit that waited for no standby, so only the primary's position can cover one. */
  #coverUnreplicatedCommits(result: QuorumReadResult): QuorumReadResult {
    if ('obstacle' in result) return result;
    const { count, floor } = this.#commits.covered;
    // A floor on a new timeline lies past all that has survived of the earlier ones.
    const isCovered = floor.timeline < result.floor.timeline || floor.lsn <= result.floor.lsn;
    return isCovered && count === this.#commits.unreplicatedCount
      ? result
      : { obstacle: 'the replicas may lack a commit that waited for no standby' };
  }

  #change(fields: Partial<PrimaryOutage>): void {
    this.outage = { ...this.outage!, ...fields };
    this.#owner.onOutageChange();
  }
}
