// Accumulates the `LocalAgentState` that the agent passes to `decideNextActions`. The tracker records when each member
// last streamed and how often repairs have failed. It also records when the agent first saw each of these parts of the
// cluster state:
//
// - the proposal: an election in progress;
// - the rule: the current primary and its synchronous standbys;
// - the intent: an operation that an operator has requested.
//
// A term is a numbered period with at most one primary.

import {
  type AgentXids,
  type ClusterState,
  type Lsn,
  type MemberId,
  type MemberReport,
  type PrimaryRestart,
  parseAnyApplicationName,
  parseReplicaApplicationName,
  type ReplicationSlot,
  type SequenceAdvanceProgress,
} from '@understudy/core/cluster';
import {
  getActivePrimary,
  isDelayingReplay,
  isManagedSlotName,
  isStreamingInTerm,
  type LocalAgentState,
  type ObservedSourceCluster,
} from '@understudy/core/failover';
import type { ServerObservation } from '@understudy/postgres/instance';

/** See `SequenceAdvance`. */
interface SequenceAdvanceState {
  readonly state: LocalAgentState['sequenceAdvance'];
  readonly isAwaited: boolean;
  readonly progress: SequenceAdvanceProgress | null;
  readonly firstOpenXid: string | null;
  readonly agentXids: AgentXids | null;
  abort(): void;
}

/** The repair state with no recorded failures. A member returns to this state once it streams or is the primary. */
const NO_REPAIR_FAILURES: LocalAgentState['repair'] = { attempts: 0, lastAttemptAtMs: 0 };

/**
 * If no report shows the primary as active for this long, its uptime (`primaryActiveSinceMs`) starts again at the next
 * report that does.
 */
const PRIMARY_UPTIME_RESET_AFTER_MS = 2000;

/**
 * The agent's memory between iterations. The agent passes in every cluster state, member report and observation.
 * Nothing here is durable. After a restart of the agent all timers start again, which can only make `decideNextActions`
 * wait longer.
 */
export class LocalAgentStateTracker {
  readonly #self: MemberId;
  readonly #startedAtMs: number;
  #state: ClusterState | null = null;
  #proposalTerm = -1;
  #proposalSeenAtMs: number;
  #ruleTerm = -1;
  #ruleSeenAtMs: number;
  #intentId: string | null = null;
  #intentSeenAtMs: number;
  #primaryLastSeenActiveAtMs: number;
  #primaryActiveSinceMs: number;
  #leaseRenewalSentAtMs: number;
  #startupBarrier: LocalAgentState['startupBarrier'] = null;
  #appliedSynchronousNames: LocalAgentState['appliedSynchronousNames'] = null;
  #primaryFlush: LocalAgentState['primaryFlush'] = null;
  #streamedAtMs: Record<MemberId, number> = {};
  /** When the last message from the current term's primary arrived. */
  #primaryMessageAtMs: number;
  #upstreamStreamingAtMs: number;
  #applicationName: string | null = null;
  #applicationNameChangedAtMs: number;
  readonly #diskFullAtMs: Record<MemberId, number> = {};
  #usableManagedSlotNames: readonly string[] | null = null;
  #slots: readonly ReplicationSlot[] = [];
  #synchronizedStandbySlots: readonly string[] | undefined;
  #installedHandoverLsn: string | undefined;
  #repairFailures = NO_REPAIR_FAILURES;
  #lastFailureMessage: string | null = null;
  #sourceCluster: ObservedSourceCluster | null = null;
  /** Start time of the last observed postmaster if it was a primary, otherwise null. */
  #primaryStartedAtMs: number | null = null;
  #drainedIntentId: string | null = null;
  #unloggedData: { readonly intentId: string | null; readonly names: string } | null = null;
  #wasPromoted = false;

  constructor(self: MemberId, nowMs: number) {
    this.#self = self;
    this.#startedAtMs = nowMs;
    this.#proposalSeenAtMs = nowMs;
    this.#ruleSeenAtMs = nowMs;
    this.#intentSeenAtMs = nowMs;
    this.#primaryLastSeenActiveAtMs = nowMs;
    this.#primaryActiveSinceMs = nowMs;
    this.#primaryMessageAtMs = nowMs;
    this.#upstreamStreamingAtMs = nowMs;
    this.#applicationNameChangedAtMs = nowMs;
    this.#leaseRenewalSentAtMs = nowMs;
  }

  recordState(state: ClusterState, nowMs: number): void {
    this.#state = state;
    const proposalTerm = state.proposal?.term ?? 0;
    if (proposalTerm !== this.#proposalTerm) this.#proposalSeenAtMs = nowMs;
    this.#proposalTerm = proposalTerm;
    const ruleTerm = state.rule?.term ?? 0;
    if (ruleTerm !== this.#ruleTerm) {
      this.#ruleSeenAtMs = nowMs;
      this.#streamedAtMs = {};
    }
    this.#ruleTerm = ruleTerm;
    const intentId = state.intent?.id ?? null;
    if (intentId !== this.#intentId) this.#intentSeenAtMs = nowMs;
    this.#intentId = intentId;
  }

  recordReport(report: MemberReport, nowMs: number): void {
    if (report.diskFullForMs !== undefined) this.#diskFullAtMs[report.id] = nowMs;
    const rule = this.#state?.rule;
    if (!rule) return;
    if (report.id === this.#state?.members[this.#self]?.follows && isStreamingInTerm(report, rule.term))
      this.#upstreamStreamingAtMs = nowMs;
    if (this.#state?.standby) return this.#recordStandbyClusterReport(report, rule.primary, nowMs);
    const activePrimary = getActivePrimary(report, rule);
    if (!activePrimary) return;
    if (nowMs - this.#primaryLastSeenActiveAtMs > PRIMARY_UPTIME_RESET_AFTER_MS) this.#primaryActiveSinceMs = nowMs;
    this.#primaryLastSeenActiveAtMs = nowMs;
    const previousFlush = this.#primaryFlush;
    if (previousFlush?.term !== rule.term || activePrimary.flushLsn > previousFlush.lsn)
      this.#primaryFlush = { term: rule.term, lsn: activePrimary.flushLsn };
  }

  /**
   * Handles a report in a standby cluster, which has a leader instead of a primary. The leader counts as active while
   * it runs as a replica. Each member's streaming state is taken from that member's own report.
   */
  #recordStandbyClusterReport({ id, server }: MemberReport, leader: MemberId, nowMs: number): void {
    if (server.kind !== 'replica') return;
    if (id === leader) this.#primaryLastSeenActiveAtMs = nowMs;
    if (server.receiver?.streaming) this.#streamedAtMs[id] = nowMs;
  }

  /** Records the latest observation of the external cluster that a standby cluster replicates. */
  recordSourceCluster(observation: ObservedSourceCluster | null): void {
    this.#sourceCluster = observation;
  }

  /** Records an observation of the running local server. */
  recordObservation(observation: ServerObservation, nowMs: number): void {
    this.#primaryStartedAtMs = observation.kind === 'primary' ? observation.startedAtMs : null;
    this.#usableManagedSlotNames = observation.slots.filter(isUsableManagedSlot).map(slot => slot.name);
    this.#slots = observation.slots;
    this.#synchronizedStandbySlots = observation.synchronizedStandbySlots;
    const term = this.#state?.rule?.term;
    if (term === undefined) return;
    if (observation.kind === 'replica') {
      this.#appliedSynchronousNames = null;
      if (observation.followsAs !== this.#applicationName) this.#applicationNameChangedAtMs = nowMs;
      this.#applicationName = observation.followsAs;
      const name = observation.receiver?.streaming
        ? parseAnyApplicationName(observation.receiver.applicationName)
        : null;
      const isStreaming = name?.id === this.#self && name.term === term;
      if (isStreaming) this.#repairFailures = NO_REPAIR_FAILURES;
      if (observation.receiver?.streaming) this.#lastFailureMessage = null;
      if (isStreaming && name.upstream === null)
        this.#primaryMessageAtMs = Math.max(
          this.#primaryMessageAtMs,
          nowMs - (observation.receiver?.lastMessageAgeMs ?? Number.POSITIVE_INFINITY),
        );
      // A delayed replica counts as streaming while it deliberately requests no WAL.
      if (isStreaming || isDelayingReplay(this.#state?.members[this.#self], observation))
        this.#streamedAtMs[this.#self] = nowMs;
      return;
    }
    this.#repairFailures = NO_REPAIR_FAILURES;
    this.#lastFailureMessage = null;
    for (const sender of observation.senders) {
      const name = parseReplicaApplicationName(sender.applicationName);
      if (name?.term === term && sender.state === 'streaming') this.#streamedAtMs[name.id] = nowMs;
    }
    if (!observation.synchronousNamesInForce) this.#appliedSynchronousNames = null;
    else if (this.#appliedSynchronousNames?.names !== observation.synchronousNames) {
      // Use the flush LSN, not the insert LSN. Every commit that was acknowledged under the previous
      // `synchronous_standby_names` had been flushed locally, so the flush LSN covers them all. The insert LSN may
      // point just past an empty page's header, and a replica would not reach that position until more WAL is written.
      this.#appliedSynchronousNames = { names: observation.synchronousNames, lsn: observation.flushLsn };
    }
  }

  /**
   * Discards what was recorded about the previous postmaster: its startup barrier, `xidBoundary`, its
   * `synchronous_standby_names` and its slots. Call this whenever the local postmaster starts or exits.
   */
  resetPostmasterState(): void {
    this.#startupBarrier = null;
    this.xidBoundary = null;
    this.sequenceAdvance?.abort();
    this.sequenceAdvance = null;
    this.#wasPromoted = false;
    this.#appliedSynchronousNames = null;
    this.#usableManagedSlotNames = null;
    this.#slots = [];
    this.#synchronizedStandbySlots = undefined;
  }

  /**
   * Records a start of the server in the given role. `previousPostmasterStartedAtMs` is set only if a primary restarts
   * as a primary; otherwise it becomes null.
   */
  recordStart(role: 'primary' | 'replica'): void {
    this.previousPostmasterStartedAtMs = role === 'primary' ? this.#primaryStartedAtMs : null;
    this.#primaryStartedAtMs = null;
    this.restart = null;
  }

  /** Start time of the previous postmaster. Null if it is unknown, or if this server is not a restarted primary. */
  previousPostmasterStartedAtMs: number | null = null;
  /**
   * Set on a restarted primary: the start time of the previous postmaster, and the lowest transaction ID that the
   * server had no record of after the restart. Routers use both to determine the status of commits that were in flight.
   * See `MemberReport.restart`.
   */
  restart: PrimaryRestart | null = null;

  /**
   * A transaction ID above that of every commit that this server had received when it was promoted. Routers use this ID
   * to determine whether transactions of the previous primary committed. See `MemberReport.xidBoundary`.
   */
  xidBoundary: string | null = null;

  /** The work on the sequences of the running postmaster, if it has begun. */
  sequenceAdvance: SequenceAdvanceState | null = null;

  /** Records that this agent is promoting the running postmaster, and advances its sequences right after that. */
  recordPromotion(sequenceAdvance: SequenceAdvanceState): void {
    this.sequenceAdvance = sequenceAdvance;
    this.#wasPromoted = true;
  }

  /** The fields of a primary's report on its sequences. */
  get sequenceReportFields(): Pick<MemberReport, 'firstOpenXid' | 'agentXids' | 'sequenceAdvance'> {
    const barrier = this.#startupBarrier;
    const progress = this.sequenceAdvance?.progress;
    // Work that began later cannot tell what has ended since the promotion.
    const { firstOpenXid = null, agentXids = null } = (this.#wasPromoted ? this.sequenceAdvance : null) ?? {};
    return {
      firstOpenXid,
      ...(agentXids && { agentXids }),
      ...(barrier?.confirmed && progress && { sequenceAdvance: { term: barrier.term, ...progress } }),
    };
  }

  /** Returns the time since the last message from the current term's primary. */
  primarySilentMs(nowMs: number): number {
    return nowMs - Math.max(this.#primaryMessageAtMs, this.#ruleSeenAtMs);
  }

  /**
   * Records that the store has confirmed the report that this member sent at `sentAtMs`. Each confirmation renews the
   * member's lease: a primary whose commits wait for no replica may keep running only for `leaseMs` after `sentAtMs`.
   * See `isPrimaryLeaseValid`.
   */
  recordLeaseRenewal(sentAtMs: number): void {
    this.#leaseRenewalSentAtMs = Math.max(this.#leaseRenewalSentAtMs, sentAtMs);
  }

  /**
   * Records the startup barrier: the LSN that the synchronous standbys must flush before routers may use this primary
   * in `term`.
   */
  recordStartupBarrier(term: number, barrierLsn: bigint, recordedAtWallMs: number): void {
    this.#startupBarrier = { term, barrierLsn, confirmed: false, recordedAtWallMs };
  }

  recordPrimaryConfirmed(term: number): void {
    if (this.#startupBarrier?.term === term) this.#startupBarrier = { ...this.#startupBarrier, confirmed: true };
  }

  recordRoutersDrained(intentId: string): void {
    this.#drainedIntentId = intentId;
  }

  recordUnloggedData(names: string): void {
    this.#unloggedData = { intentId: this.#intentId, names };
  }

  recordRepairOutcome(outcome: 'done' | 'failed', nowMs: number): void {
    this.#repairFailures =
      outcome === 'done' ? NO_REPAIR_FAILURES : { attempts: this.#repairFailures.attempts + 1, lastAttemptAtMs: nowMs };
  }

  /** Records why an attempt to start, rewind or copy the server failed. */
  recordFailureMessage(message: string): void {
    this.#lastFailureMessage = message;
  }

  /** Why the last attempt failed. Null once the server is the primary or streams, and before any failure. */
  get lastFailureMessage(): string | null {
    return this.#lastFailureMessage;
  }

  /**
   * Clears the repair backoff when the disk has free space again, so that a repair that failed for lack of space is
   * retried at once.
   */
  resetRepairBackoff(): void {
    this.#repairFailures = NO_REPAIR_FAILURES;
  }

  /**
   * The term for which this primary is confirmed, or null if it is not confirmed yet. A primary is confirmed, and
   * routers may use it, once enough synchronous standbys have flushed the WAL that it had at its promotion or start.
   * Also null while clients wait for all its sequences. Published as `openTerm` in the member's report.
   */
  get confirmedTerm(): number | null {
    return this.#startupBarrier?.confirmed && !this.sequenceAdvance?.isAwaited ? this.#startupBarrier.term : null;
  }

  /**
   * The LSN that the synchronous standbys had to flush for this primary to be confirmed. All WAL that the primary had
   * at its promotion or start lies before this LSN. Null until the primary is confirmed. Published as `openLsn` in the
   * member's report.
   */
  get confirmedBarrierLsn(): Lsn | null {
    return this.#startupBarrier?.confirmed ? this.#startupBarrier.barrierLsn : null;
  }

  /** Records that the agent has tried to install the slot handover with this `checkpointLsn`. */
  recordSlotHandover(checkpointLsn: string): void {
    this.#installedHandoverLsn = checkpointLsn;
  }

  snapshot(promisedTerm: number, busy: boolean): LocalAgentState {
    return {
      promisedTerm,
      busy,
      repair: this.#repairFailures,
      startedAtMs: this.#startedAtMs,
      leaseRenewalSentAtMs: this.#leaseRenewalSentAtMs,
      startupBarrier: this.#startupBarrier,
      sequenceAdvance: this.sequenceAdvance?.state,
      appliedSynchronousNames: this.#appliedSynchronousNames,
      observed: {
        proposalAtMs: this.#proposalSeenAtMs,
        ruleAtMs: this.#ruleSeenAtMs,
        intentAtMs: this.#intentSeenAtMs,
        primaryActiveAtMs: this.#primaryLastSeenActiveAtMs,
        primaryActiveSinceMs: this.#primaryActiveSinceMs,
      },
      lastStreamedAtMs: { ...this.#streamedAtMs },
      cascade: {
        upstreamStreamedAtMs: this.#upstreamStreamingAtMs,
        followingSinceMs: this.#applicationNameChangedAtMs,
      },
      primaryFlush: this.#primaryFlush,
      routersDrained: this.#drainedIntentId !== null && this.#drainedIntentId === this.#intentId,
      unloggedData: this.#unloggedData?.intentId === this.#intentId ? this.#unloggedData.names : undefined,
      managedSlots: this.#usableManagedSlotNames,
      slots: this.#slots,
      synchronizedStandbySlots: this.#synchronizedStandbySlots,
      installedHandoverLsn: this.#installedHandoverLsn,
      diskFullAtMs: { ...this.#diskFullAtMs },
      sourceCluster: this.#sourceCluster,
    };
  }
}

/**
 * True for a physical slot that Understudy manages and that has not lost its WAL. A slot that has lost its WAL counts
 * as missing, so that it is recreated.
 */
function isUsableManagedSlot(slot: ReplicationSlot): boolean {
  return slot.kind === 'physical' && isManagedSlotName(slot.name) && !slot.temporary && !slot.isLost;
}
