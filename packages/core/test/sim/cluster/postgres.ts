// The simulated PostgreSQL server: WAL, timelines, synchronous commit, startup, shutdown and promotion.

import type { MemberId, ServerReport, TimelineHistory } from '../../../src/cluster/index.ts';
import { findLastCommonLsn, parseReplicaApplicationName } from '../../../src/cluster/index.ts';
import type { SyncQuorum } from '../../../src/failover/index.ts';
import type { SimWorld } from '../world.ts';
import type { ReplicationStream } from './streaming.ts';
import { appendRecord, FIRST_LSN, nextXid, type SimWalRecord, toWalPosition, walEndLsn } from './wal.ts';

/** A commit that waits for replicas. */
export interface WaitingCommit {
  readonly record: SimWalRecord;
  readonly acknowledged: () => void;
}

/**
 * A replica's synchronous names. No standby matches them, so the server acknowledges no commit until it is the primary
 * of a term.
 */
export const UNSATISFIABLE_NAMES = 'ANY 1 (nobody)';

const ANY_TERM = /^ANY (\d+) \(([^)]*)\)$/;

/** A parsed synchronous_standby_names, with the names uninterpreted as in PostgreSQL. */
export interface StandbyNameSet {
  readonly names: readonly string[];
  readonly acks: number;
}

export function parseStandbyNames(text: string): StandbyNameSet {
  const match = ANY_TERM.exec(text);
  return match ? { names: match[2]!.split(', '), acks: Number(match[1]) } : { names: [], acks: 0 };
}

/** The parts of PostgreSQL that failover depends on. It has no notion of terms. */
export class SimPostgres {
  /** True while a configuration file sets synchronous_commit to local. */
  commitsLocally = false;
  readonly id: MemberId;
  readonly #world: SimWorld;
  data: 'none' | 'partial' | 'whole' = 'none';
  systemId: string | null = null;
  wal: SimWalRecord[] = [];
  /** Number of records on disk. */
  flushed = 0;
  timeline = 1;
  history: TimelineHistory = [];
  /** The timeline in pg_control, which is updated by the next checkpoint. */
  controlTimeline = 1;
  process: 'down' | 'starting' | 'up' = 'down';
  role: 'primary' | 'replica' = 'replica';
  frozen = false;
  disk: 'healthy' | 'slow' | 'frozen' | 'full' = 'healthy';
  diskSinceMs = 0;
  frozenSinceMs = 0;
  crashed = false;
  cleanShutdown = false;
  startedAtMs = 0;
  /** The next transaction ID at the last start, and at the last promotion. */
  xidAtStart = 0;
  xidAtPromotion = 0;
  /** Incremented at each start and each kill, to invalidate events that were scheduled earlier. */
  generation = 0;
  namesText = '';
  /** The quorum that new commits wait for (in shared memory, set by the checkpointer). */
  commitQuorum: StandbyNameSet = { names: [], acks: 0 };
  shuttingDown = false;
  readonly connections = new Map<MemberId, ReplicationStream>();
  followsAs: string | null = null;
  upstream: MemberId | null = null;
  receiver: ReplicationStream | null = null;
  lastMessageAtMs = 0;
  /** Until this time, a restarted replica replays local WAL and its end of WAL is uncertain. */
  replayedAtMs = 0;
  /** Until this time, the agent can see that recovery makes progress. */
  #progressesUntilMs = 0;
  /** The time that each promotion spends without visible progress. */
  promotionDelayMs = 0;
  /** Every start fails, for a cause that a new copy of the data would not remove. */
  isMisconfigured = false;
  /** Every start fails, and the log shows that the data is at fault. */
  isDamaged = false;
  waiting: WaitingCommit[] = [];
  hasSlotsFor = new Set<string>();

  constructor(world: SimWorld, id: MemberId) {
    this.#world = world;
    this.id = id;
  }

  get alive(): boolean {
    return this.process === 'up' && !this.frozen;
  }

  get isPrimary(): boolean {
    return this.process === 'up' && this.role === 'primary';
  }

  initialise(systemId: string): void {
    this.data = 'whole';
    this.systemId = systemId;
    this.wal = [];
    appendRecord(this.wal, 1, 'start');
    this.flushed = 1;
    this.timeline = 1;
    this.controlTimeline = 1;
    this.history = [];
    this.crashed = false;
    this.cleanShutdown = true;
  }

  start(role: 'primary' | 'replica', recoveryMs: number): void {
    if (this.data !== 'whole' || this.process !== 'down') return;
    this.generation++;
    const { generation } = this;
    this.process = 'starting';
    this.role = role;
    if (role === 'replica') this.namesText = UNSATISFIABLE_NAMES;
    this.startedAtMs = this.#world.now;
    this.followsAs = null;
    this.upstream = null;
    this.wal.length = this.flushed;
    this.#timelineOfWal();
    this.xidAtStart = nextXid(this.wal);
    this.#world.events.after(this.recoverFor(recoveryMs), () => this.#started(generation));
  }

  /** Queues work for the startup process, and returns the time until all its work is done. */
  recoverFor(durationMs: number): number {
    this.#progressesUntilMs = Math.max(this.#progressesUntilMs, this.#world.now) + durationMs;
    return this.#progressesUntilMs - this.#world.now;
  }

  /** See `MemberReport.noProgressMs`. */
  get noProgressMs(): number {
    return Math.max(0, this.#world.now - this.#progressesUntilMs);
  }

  #started(generation: number): void {
    if (this.generation !== generation || this.process !== 'starting') return;
    if (this.frozen || this.disk === 'frozen') {
      this.#world.events.after(200, () => this.#started(generation));
      return;
    }
    if (this.disk === 'full' || this.isMisconfigured || this.isDamaged) {
      this.kill(true);
      return;
    }
    this.process = 'up';
    this.cleanShutdown = false;
    this.crashed = true;
    this.shuttingDown = false;
    this.controlTimeline = this.timeline;
    this.commitQuorum = parseStandbyNames(this.namesText);
    if (this.role === 'primary') {
      appendRecord(this.wal, this.timeline, 'start');
      this.flush();
      this.#world.checks.primaryRuns(this);
    } else this.replayedAtMs = this.#world.now + this.recoverFor(this.#world.drawDurationMs(5, 200));
    this.#world.scheduleStep(this.id);
  }

  /** After recovery the timeline is that of the last record on disk. */
  #timelineOfWal(): void {
    const timeline = this.wal.at(-1)?.timeline ?? 1;
    if (timeline === this.timeline) return;
    this.timeline = timeline;
    this.history = this.history.filter(end => end.timeline < timeline);
  }

  /** SIGKILL or a crash. With `host`, unflushed WAL is lost; otherwise the kernel still writes it. */
  kill(crashed: boolean, host = false): void {
    if (this.process === 'down') return;
    if (!host && this.disk === 'healthy') this.flushed = this.wal.length;
    this.#down();
    this.crashed = crashed;
    this.#world.scheduleStep(this.id);
  }

  #down(): void {
    this.generation++;
    this.process = 'down';
    this.#progressesUntilMs = Math.min(this.#progressesUntilMs, this.#world.now);
    this.frozen = false;
    this.shuttingDown = false;
    this.waiting = [];
    for (const connection of this.connections.values()) connection.close(this.id);
    this.connections.clear();
    this.receiver?.close(this.id);
    this.receiver = null;
    this.followsAs = null;
    this.upstream = null;
  }

  /** A clean shutdown. The server exits only after sending its last record to the connected replicas. */
  shutdown(timeoutMs: number, checkpointMs = 0): void {
    if (this.process !== 'up' || this.shuttingDown) return;
    this.shuttingDown = true;
    const { generation } = this;
    if (checkpointMs === 0) this.#finishShutdown(timeoutMs);
    else
      this.#world.events.after(checkpointMs, () => this.generation === generation && this.#finishShutdown(timeoutMs));
  }

  #finishShutdown(timeoutMs: number): void {
    if (this.role === 'replica') {
      this.#down();
      this.crashed = false;
      this.#world.scheduleStep(this.id);
      return;
    }
    appendRecord(this.wal, this.timeline, 'shutdown');
    this.flush();
    this.#awaitShipped(this.generation, this.#world.now + timeoutMs);
  }

  #awaitShipped(generation: number, untilMs: number): void {
    if (this.generation !== generation) return;
    const shipped =
      this.flushed === this.wal.length &&
      [...this.connections.values()].every(c => c.replicaFlushed >= this.wal.length);
    if (!shipped && this.#world.now < untilMs) {
      this.#world.events.after(20, () => this.#awaitShipped(generation, untilMs));
      return;
    }
    const clean = shipped && !this.frozen;
    this.#down();
    this.crashed = !clean;
    this.cleanShutdown = clean;
    this.#world.scheduleStep(this.id);
  }

  /** Promotes the server. Once requested, only the exit of the server can prevent a promotion. */
  promote(timeline: number): void {
    if (this.process !== 'up' || this.role !== 'replica') return;
    if (this.frozen || this.disk === 'frozen' || this.disk === 'full') {
      const { generation } = this;
      this.#world.events.after(100, () => this.generation === generation && this.promote(timeline));
      return;
    }
    this.receiver?.close(this.id);
    this.receiver = null;
    this.followsAs = null;
    const nextId = timeline > this.timeline + 1 ? `${this.id}_${this.generation}` : undefined;
    this.history = [...this.history, { timeline: this.timeline, endLsn: walEndLsn(this.wal), nextId }];
    this.timeline = timeline;
    this.xidAtPromotion = nextXid(this.wal);
    this.role = 'primary';
    appendRecord(this.wal, timeline, 'promotion');
    this.flushed = this.wal.length;
    const { generation } = this;
    this.#world.events.after(this.#world.random.between(10, 1500), () => {
      if (this.generation === generation) this.controlTimeline = timeline;
    });
    this.#world.checks.promoted(this);
    this.#world.checks.primaryRuns(this);
    this.#world.scheduleStep(this.id);
  }

  /** Changes synchronous_standby_names. Each PostgreSQL process reloads it after its own delay. */
  setNames(text: string): void {
    if (this.namesText === text) return;
    this.namesText = text;
    if (this.process !== 'up') return;
    this.#scheduleReload(null);
    for (const connection of this.connections.values()) this.#scheduleReload(connection);
  }

  #scheduleReload(connection: ReplicationStream | null): void {
    const { generation } = this;
    this.#world.events.after(this.#world.drawDurationMs(1, 150), () => {
      if (this.generation !== generation) return;
      if (this.frozen) {
        this.#scheduleReload(connection);
        return;
      }
      if (connection !== null) connection.set = parseStandbyNames(this.namesText);
      else {
        this.commitQuorum = parseStandbyNames(this.namesText);
        if (this.commitQuorum.acks === 0) this.releaseUpTo(this.wal.length);
      }
      this.#world.checks.checkQuorumIntersection(this);
      this.#world.scheduleStep(this.id);
    });
  }

  namesInForce(): boolean {
    const now = parseStandbyNames(this.namesText);
    return (
      sameNames(this.commitQuorum, now) &&
      [...this.connections.values()].every(connection => sameNames(connection.set, now))
    );
  }

  /**
   * Commits a client's write. Returns false if the server accepts no writes now. Without `size`, the record is
   * occasionally large, so that the length of a WAL says little about its contents.
   */
  commit(acknowledged: () => void, size?: bigint): boolean {
    if (!this.alive || this.role !== 'primary' || this.shuttingDown || this.disk === 'full' || this.disk === 'frozen')
      return false;
    const bytes = size ?? (this.#world.random.chance(0.01) ? 2_000_000n : 100n);
    this.waiting.push({ record: appendRecord(this.wal, this.timeline, 'write', bytes), acknowledged });
    this.flush();
    return true;
  }

  /** pg_xact_status(). Returns null for a future ID; every simulated write commits. */
  hasCommitted(xid: number): boolean | null {
    return xid >= nextXid(this.wal) ? null : true;
  }

  flush(): void {
    const { generation } = this;
    const upTo = this.wal.length;
    this.#world.events.after(this.disk === 'slow' ? 120 : 0.5, () => {
      if (this.generation !== generation) return;
      if (this.frozen || this.disk === 'frozen') {
        this.#world.events.after(100, () => this.generation === generation && this.flush());
        return;
      }
      this.flushed = Math.max(this.flushed, upTo);
      for (const connection of this.connections.values()) connection.wake();
      if (this.role === 'primary' && (this.commitQuorum.acks === 0 || this.commitsLocally))
        this.releaseUpTo(this.flushed);
    });
  }

  releaseUpTo(count: number): void {
    if (this.waiting.length === 0) return;
    const upTo = Math.min(count, this.flushed);
    const released = this.waiting.filter(commit => commit.record.index < upTo);
    if (released.length === 0) return;
    this.waiting = this.waiting.filter(commit => commit.record.index >= upTo);
    for (const commit of released) commit.acknowledged();
  }

  /**
   * SyncRepReleaseWaiters: the walsender that received the reply uses its own count, and each candidate is evaluated by
   * its own walsender's names.
   */
  replied(by: ReplicationStream): void {
    if (this.waiting.length === 0 || !by.set.names.includes(by.applicationName)) return;
    const flushed: number[] = [];
    for (const c of this.connections.values())
      if (c.set.names.includes(c.applicationName)) flushed.push(c.replicaFlushed);
    flushed.sort((a, b) => b - a);
    const nth = flushed[by.set.acks - 1];
    if (nth !== undefined) this.releaseUpTo(nth);
  }

  freeze(): void {
    if (this.process === 'down' || this.frozen) return;
    this.frozen = true;
    this.frozenSinceMs = this.#world.now;
  }

  setDisk(disk: SimPostgres['disk']): void {
    if (disk === this.disk) return;
    this.disk = disk;
    this.diskSinceMs = this.#world.now;
  }

  /** The disk fields of a `MemberReport`. */
  get diskReport(): { readonly diskFullForMs?: number } {
    return this.disk === 'full' ? { diskFullForMs: this.#world.now - this.diskSinceMs } : {};
  }

  /** Returns the server's state as its agent would observe it. */
  observe(): ServerReport {
    const { now } = this.#world;
    if (this.data !== 'whole') return { kind: 'absent' };
    if (this.process === 'down')
      return {
        kind: 'stopped',
        cleanShutdown: this.cleanShutdown,
        timeline: this.controlTimeline,
        checkpointLsn: this.cleanShutdown ? walEndLsn(this.wal) - 120n : FIRST_LSN,
        crashed: this.crashed,
      };
    if (this.process === 'starting') return { kind: 'starting' };
    if (this.frozen) return { kind: 'unresponsive', forMs: now - this.frozenSinceMs, was: this.role };
    if (this.disk === 'frozen')
      return { kind: 'failing', forMs: now - this.diskSinceMs, was: this.role, fault: 'fsync' };
    return this.role === 'primary' ? this.#observePrimary() : this.#observeReplica();
  }

  #observePrimary(): ServerReport {
    return {
      kind: 'primary',
      timeline: this.timeline,
      history: this.history,
      insertLsn: walEndLsn(this.wal),
      flushLsn: this.lsnAt(this.flushed),
      senders: [...this.connections.values()].map(c => c.observe()),
      synchronousNames: this.namesText,
      synchronousNamesInForce: this.namesInForce(),
    };
  }

  #observeReplica(): ServerReport {
    const { now, mutation } = this.#world;
    const certain = now >= this.replayedAtMs;
    const end = { timeline: this.timeline, lsn: this.lsnAt(this.flushed), history: this.history };
    return {
      kind: 'replica',
      timeline: this.timeline,
      history: this.history,
      receiveLsn: end.lsn,
      replayLsn: certain ? end.lsn : FIRST_LSN,
      walEnd: certain ? end : mutation.uncertainEnd(end, this.wal),
      receiver:
        this.receiver === null
          ? null
          : {
              applicationName: this.receiver.applicationName,
              streaming: true,
              lastMessageAgeMs: now - this.lastMessageAtMs,
            },
      replayPaused: false,
      followsAs: this.followsAs,
      followsAt: this.#world.peer?.store.state.members[this.upstream ?? ''] ?? null,
    };
  }

  lsnAt(count: number): bigint {
    return count === 0 ? FIRST_LSN : this.wal[count - 1]!.endLsn;
  }

  /** Returns true if PostgreSQL would stream to this replica, judging by timeline numbers as PostgreSQL does. */
  canStreamTo(replica: SimPostgres): boolean {
    const own = toWalPosition(this.wal, this.history, this.timeline);
    const other = toWalPosition(replica.wal, replica.history, replica.timeline);
    return findLastCommonLsn(other, { ...own, lsn: this.lsnAt(this.flushed) }) >= other.lsn;
  }
}

function sameNames(a: StandbyNameSet, b: StandbyNameSet): boolean {
  return a.acks === b.acks && a.names.length === b.names.length && a.names.every((name, i) => name === b.names[i]);
}

/** Converts standby names to member IDs. A name that is not a stream name is kept as it is, and matches no member. */
export function toAckSet(set: StandbyNameSet): SyncQuorum {
  return { cohort: set.names.map(name => parseReplicaApplicationName(name)?.id ?? name).sort(), acks: set.acks };
}

/** Returns true for the names that no standby matches, under which no commit is acknowledged. */
export function isUnsatisfiable(set: StandbyNameSet): boolean {
  return set.names.length === 1 && set.names[0] === 'nobody';
}
