// Accumulates the `LocalAgentState` that the agent passes to `decide`. It records when each member last streamed, how often repairs have failed, and when the agent first saw these parts of the cluster state: the proposal (an election in progress), the rule (the primary and synchronous standbys of a term, which is an election number), and the intent (an operation that an operator has requested).

import {
  type ClusterState,
  type Lsn,
  type MemberId,
  type MemberReport,
  type PrimaryRestart,
  parseReplicationName,
  parseStreamName,
} from '@understudy/core/cluster';
import {
  getActivePrimary,
  isDelayingReplay,
  isStreamingInTerm,
  type LocalAgentState,
  type ObservedSourceCluster,
  type RepairFailureCause,
} from '@understudy/core/failover';
import type { ServerObservation } from '../../postgres/index.ts';

/** The repair state of a member that streams or is the primary. Earlier failures no longer count. */
const NO_REPAIR: LocalAgentState['repair'] = { attempts: 0, lastAtMs: 0, fault: 'unknown' };

/** If the primary has not reported itself as the active primary for this long, it is considered to have been down. */
const LEADING_GAP_MS = 2000;

type Slot = ServerObservation['slots'][number];

/**
 * The agent's memory between iterations, fed with every cluster state, member report and observation. Nothing here is
 * durable. After a restart of the agent all timers start again, which can only make `decide` wait longer.
 */
export class LocalFactsTracker {
  readonly #self: MemberId;
  readonly #startedAtMs: number;
  #state: ClusterState | null = null;
  #proposalTerm = -1;
  #proposalAtMs: number;
  #ruleTerm = -1;
  #ruleAtMs: number;
  #intentId: string | null = null;
  #intentAtMs: number;
  #leadingAtMs: number;
  #leadingSinceMs: number;
  #leaseSentAtMs: number;
  #open: LocalAgentState['open'] = null;
  #namesInForceSince: LocalAgentState['namesInForceSince'] = null;
  #primaryFlush: LocalAgentState['primaryFlush'] = null;
  #streamedAtMs: Record<MemberId, number> = {};
  /** When the last message from the current term's primary arrived. */
  #primaryMessageAtMs: number;
  #upstreamAtMs: number;
  #followsAs: string | null = null;
  #followsSinceMs: number;
  readonly #diskFullAtMs: Record<MemberId, number> = {};
  #slots: readonly string[] | null = null;
  #leftoverSlots: readonly string[] = [];
  #isReleased = false;
  #isCorrupt = false;
  #repair = NO_REPAIR;
  #source: ObservedSourceCluster | null = null;
  /** Start time of the last observed postmaster if it was a primary, otherwise null. */
  #primaryStartedAtMs: number | null = null;
  #drainedIntent: string | null = null;

  constructor(self: MemberId, nowMs: number) {
    this.#self = self;
    this.#startedAtMs = nowMs;
    this.#proposalAtMs = nowMs;
    this.#ruleAtMs = nowMs;
    this.#intentAtMs = nowMs;
    this.#leadingAtMs = nowMs;
    this.#leadingSinceMs = nowMs;
    this.#primaryMessageAtMs = nowMs;
    this.#upstreamAtMs = nowMs;
    this.#followsSinceMs = nowMs;
    this.#leaseSentAtMs = nowMs;
  }

  recordState(state: ClusterState, nowMs: number): void {
    this.#state = state;
    const proposal = state.proposal?.term ?? 0;
    if (proposal !== this.#proposalTerm) this.#proposalAtMs = nowMs;
    this.#proposalTerm = proposal;
    const rule = state.rule?.term ?? 0;
    if (rule !== this.#ruleTerm) {
      this.#ruleAtMs = nowMs;
      this.#streamedAtMs = {};
    }
    this.#ruleTerm = rule;
    const intent = state.intent?.id ?? null;
    if (intent !== this.#intentId) this.#intentAtMs = nowMs;
    this.#intentId = intent;
  }

  recordReport(report: MemberReport, nowMs: number): void {
    if (report.diskFullForMs !== undefined) this.#diskFullAtMs[report.id] = nowMs;
    const rule = this.#state?.rule;
    if (!rule) return;
    if (report.id === this.#state?.members[this.#self]?.follows && isStreamingInTerm(report, rule.term))
      this.#upstreamAtMs = nowMs;
    if (this.#state?.standby) return this.#recordStandbyReport(report, rule.primary, nowMs);
    const leading = getActivePrimary(report, rule);
    if (!leading) return;
    if (nowMs - this.#leadingAtMs > LEADING_GAP_MS) this.#leadingSinceMs = nowMs;
    this.#leadingAtMs = nowMs;
    const previousFlush = this.#primaryFlush;
    if (previousFlush?.term !== rule.term || leading.flushLsn > previousFlush.lsn)
      this.#primaryFlush = { term: rule.term, lsn: leading.flushLsn };
  }

  /** Handles a report in a standby cluster, which has no primary. Its leader counts as active while it runs as a replica, and each member's streaming state is taken from that member's report. */
  #recordStandbyReport({ id, server }: MemberReport, leader: MemberId, nowMs: number): void {
    if (server.kind !== 'replica') return;
    if (id === leader) this.#leadingAtMs = nowMs;
    if (server.receiver?.streaming) this.#streamedAtMs[id] = nowMs;
  }

  /** Records the latest observation of the external cluster that a standby cluster replicates. */
  recordSource(facts: ObservedSourceCluster | null): void {
    this.#source = facts;
  }

  /** Records an observation of the running local server. */
  recordObservation(observation: ServerObservation, nowMs: number): void {
    this.#primaryStartedAtMs = observation.kind === 'primary' ? observation.startedAtMs : null;
    this.#slots = observation.slots.filter(isUsable).map(slot => slot.name);
    this.#leftoverSlots =
      observation.kind === 'replica' ? observation.slots.filter(isLeftover).map(slot => slot.name) : [];
    const term = this.#state?.rule?.term;
    if (term === undefined) return;
    if (observation.kind === 'replica') {
      this.#namesInForceSince = null;
      if (observation.followsAs !== this.#followsAs) this.#followsSinceMs = nowMs;
      this.#followsAs = observation.followsAs;
      const name = observation.receiver?.streaming ? parseReplicationName(observation.receiver.applicationName) : null;
      const streams = name?.id === this.#self && name.term === term;
      if (streams) this.#repair = NO_REPAIR;
      if (streams && name.upstream === null)
        this.#primaryMessageAtMs = Math.max(
          this.#primaryMessageAtMs,
          nowMs - (observation.receiver?.lastMessageAgeMs ?? Number.POSITIVE_INFINITY),
        );
      // A delayed replica that deliberately requests no WAL yet counts as streaming.
      if (streams || isDelayingReplay(this.#state?.members[this.#self], observation))
        this.#streamedAtMs[this.#self] = nowMs;
      return;
    }
    this.#repair = NO_REPAIR;
    for (const sender of observation.senders) {
      const name = parseStreamName(sender.applicationName);
      if (name?.term === term && sender.state === 'streaming') this.#streamedAtMs[name.id] = nowMs;
    }
    if (!observation.synchronousNamesInForce) this.#namesInForceSince = null;
    else if (this.#namesInForceSince?.names !== observation.synchronousNames) {
      // Use the flush LSN, not the insert LSN. Every commit that was acknowledged under the previous `synchronous_standby_names` had been flushed locally, so the flush LSN covers them all. The insert LSN may point just past an empty page's header, and a replica would not reach that position until more WAL is written.
      this.#namesInForceSince = { names: observation.synchronousNames, lsn: observation.flushLsn };
    }
  }

  /** Discards the facts about the previous postmaster. Call this whenever the local postmaster starts or exits. */
  resetServerFacts(): void {
    this.#open = null;
    this.xidBoundary = null;
    this.#namesInForceSince = null;
    this.#slots = null;
    this.#leftoverSlots = [];
  }

  /** Records a start of the server in the given role. `previousStartedAtMs` becomes null unless the server starts as a primary and the previous postmaster was observed as a primary. */
  recordStart(role: 'primary' | 'replica'): void {
    this.previousStartedAtMs = role === 'primary' ? this.#primaryStartedAtMs : null;
    this.#primaryStartedAtMs = null;
    this.restart = null;
  }

  /** Start time of the previous postmaster. Null if it is unknown, or if this server is not a restarted primary. */
  previousStartedAtMs: number | null = null;
  /** Identifies the previous postmaster of a restarted primary, so that routers can determine the status of commits that were in flight. See `MemberReport.restart`. */
  restart: PrimaryRestart | null = null;

  /**
   * See `MemberReport.xidBoundary`. It decides the commit status of transactions from before this postmaster became the
   * primary.
   */
  xidBoundary: string | null = null;

  /** Returns the time since the last message from the current term's primary. */
  primarySilentMs(nowMs: number): number {
    return nowMs - Math.max(this.#primaryMessageAtMs, this.#ruleAtMs);
  }

  /** Records that the store has confirmed a report that was sent at `sentAtMs`. */
  recordLeaseRenewal(sentAtMs: number): void {
    this.#leaseSentAtMs = Math.max(this.#leaseSentAtMs, sentAtMs);
  }

  recordOpenBarrier(term: number, barrierLsn: bigint, atWallMs: number): void {
    this.#open = { term, barrierLsn, confirmed: false, atWallMs };
  }

  recordConfirmed(term: number): void {
    if (this.#open?.term === term) this.#open = { ...this.#open, confirmed: true };
  }

  recordDrained(intentId: string): void {
    this.#drainedIntent = intentId;
  }

  recordRepair(outcome: 'done' | 'failed', nowMs: number, fault: RepairFailureCause = 'unknown'): void {
    this.#repair = outcome === 'done' ? NO_REPAIR : { attempts: this.#repair.attempts + 1, lastAtMs: nowMs, fault };
  }

  /**
   * Clears the repair backoff when the disk has free space again, so that a repair that failed for lack of space is
   * retried at once.
   */
  resetRepairBackoff(): void {
    this.#repair = NO_REPAIR;
  }

  recordCorruption(isDamaged: boolean): void {
    this.#isCorrupt = isDamaged;
  }

  recordReleased(): void {
    this.#isReleased = true;
  }

  /** The term in which this primary has confirmed that enough synchronous standbys have flushed its earlier WAL, so that routers may use it. Null until then. Published as `openTerm`. */
  get openTerm(): number | null {
    return this.#open?.confirmed ? this.#open.term : null;
  }

  /** All WAL that this primary had when it started lies before this LSN. Null until enough synchronous standbys have flushed it. Published as `openLsn`. */
  get openLsn(): Lsn | null {
    return this.#open?.confirmed ? this.#open.barrierLsn : null;
  }

  snapshot(promisedTerm: number, busy: boolean): LocalAgentState {
    return {
      promisedTerm,
      busy,
      repair: this.#repair,
      startedAtMs: this.#startedAtMs,
      leaseSentAtMs: this.#leaseSentAtMs,
      open: this.#open,
      namesInForceSince: this.#namesInForceSince,
      seen: {
        proposalAtMs: this.#proposalAtMs,
        ruleAtMs: this.#ruleAtMs,
        intentAtMs: this.#intentAtMs,
        leadingAtMs: this.#leadingAtMs,
        leadingSinceMs: this.#leadingSinceMs,
      },
      streamedAtMs: { ...this.#streamedAtMs },
      cascade: { upstreamAtMs: this.#upstreamAtMs, sinceMs: this.#followsSinceMs },
      primaryFlush: this.#primaryFlush,
      routersDrained: this.#drainedIntent !== null && this.#drainedIntent === this.#intentId,
      slots: this.#slots,
      leftoverSlots: this.#leftoverSlots,
      isReleased: this.#isReleased,
      isDamaged: this.#isCorrupt,
      diskFullAtMs: { ...this.#diskFullAtMs },
      source: this.#source,
    };
  }
}

/** True for a managed physical slot. A slot that has lost its WAL counts as missing, so it is recreated. */
function isUsable(slot: Slot): boolean {
  return slot.kind === 'physical' && slot.name.startsWith('understudy_') && slot.walStatus !== 'lost';
}

/**
 * On a replica, a failover slot that is not synchronized from the primary is left over from when this server was the
 * primary.
 */
function isLeftover(slot: Slot): boolean {
  return slot.kind === 'logical' && slot.failover && !slot.synced && !slot.active;
}
