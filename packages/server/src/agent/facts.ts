// Accumulates the `LocalFacts` that the agent passes to `decide`: when it first saw each term and intent, who streamed when, and how often repairs have failed.

import {
  type ClusterState,
  type Lsn,
  type MemberId,
  type MemberReport,
  parseFollowName,
  parseStreamName,
  type Restart,
} from '@understudy/core/cluster';
import { isHoldingBack, leadingServer, type LocalFacts, type RepairFault, type SourceFacts, streamsUnder } from '@understudy/core/failover';
import type { Observation } from '../postgres/index.ts';

/** The repair state of a member that streams or is the primary. Earlier failures no longer count. */
const NO_REPAIR: LocalFacts['repair'] = { attempts: 0, lastAtMs: 0, fault: 'unknown' };

/** A primary that has not been reported as leading for this long is considered to have been down. */
const LEADING_GAP_MS = 2000;

type Slot = Observation['slots'][number];

/** The agent's memory between iterations, fed with every cluster state, member report and observation. Nothing here is durable. After a restart of the agent all timers start again, which can only make `decide` wait longer. */
export class FactKeeper {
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
  #open: LocalFacts['open'] = null;
  #namesInForceSince: LocalFacts['namesInForceSince'] = null;
  #primaryFlush: LocalFacts['primaryFlush'] = null;
  #streamedAtMs: Record<MemberId, number> = {};
  /** When the last message from the current term's primary arrived. */
  #primaryHeardAtMs: number;
  #upstreamAtMs: number;
  #followsAs: string | null = null;
  #followsSinceMs: number;
  readonly #fullAtMs: Record<MemberId, number> = {};
  #slots: readonly string[] | null = null;
  #leftoverSlots: readonly string[] = [];
  #isReleased = false;
  #isDamaged = false;
  #repair = NO_REPAIR;
  #source: SourceFacts | null = null;
  /** Start time of the last observed postmaster if it was a primary, otherwise null. */
  #life: number | null = null;
  #drainedIntent: string | null = null;

  constructor(self: MemberId, nowMs: number) {
    this.#self = self;
    this.#startedAtMs = nowMs;
    this.#proposalAtMs = nowMs;
    this.#ruleAtMs = nowMs;
    this.#intentAtMs = nowMs;
    this.#leadingAtMs = nowMs;
    this.#leadingSinceMs = nowMs;
    this.#primaryHeardAtMs = nowMs;
    this.#upstreamAtMs = nowMs;
    this.#followsSinceMs = nowMs;
    this.#leaseSentAtMs = nowMs;
  }

  noteState(state: ClusterState, nowMs: number): void {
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

  noteReport(report: MemberReport, nowMs: number): void {
    if (report.diskFullForMs !== undefined) this.#fullAtMs[report.id] = nowMs;
    const rule = this.#state?.rule;
    if (!rule) return;
    if (report.id === this.#state?.members[this.#self]?.follows && streamsUnder(report, rule.term)) this.#upstreamAtMs = nowMs;
    if (this.#state?.standby) return this.#noteStandby(report, rule.primary, nowMs);
    const leading = leadingServer(report, rule);
    if (!leading) return;
    if (nowMs - this.#leadingAtMs > LEADING_GAP_MS) this.#leadingSinceMs = nowMs;
    this.#leadingAtMs = nowMs;
    const known = this.#primaryFlush;
    if (known?.term !== rule.term || leading.flushLsn > known.lsn) this.#primaryFlush = { term: rule.term, lsn: leading.flushLsn };
  }

  /** In a standby cluster, the leader counts as leading while it runs as a replica, and each member's streaming state is taken from its own report. */
  #noteStandby({ id, server }: MemberReport, leader: MemberId, nowMs: number): void {
    if (server.kind !== 'replica') return;
    if (id === leader) this.#leadingAtMs = nowMs;
    if (server.receiver?.streaming) this.#streamedAtMs[id] = nowMs;
  }

  /** Records the latest observation of a standby cluster's source. */
  noteSource(facts: SourceFacts | null): void {
    this.#source = facts;
  }

  /** Records an observation of the running local server. */
  noteObservation(seen: Observation, nowMs: number): void {
    this.#life = seen.kind === 'primary' ? seen.startedAtMs : null;
    this.#slots = seen.slots.filter(isUsable).map(slot => slot.name);
    this.#leftoverSlots = seen.kind === 'replica' ? seen.slots.filter(isLeftover).map(slot => slot.name) : [];
    const term = this.#state?.rule?.term;
    if (term === undefined) return;
    if (seen.kind === 'replica') {
      this.#namesInForceSince = null;
      if (seen.followsAs !== this.#followsAs) this.#followsSinceMs = nowMs;
      this.#followsAs = seen.followsAs;
      const name = seen.receiver?.streaming ? parseFollowName(seen.receiver.applicationName) : null;
      const streams = name?.id === this.#self && name.term === term;
      if (streams) this.#repair = NO_REPAIR;
      if (streams && name.upstream === null)
        this.#primaryHeardAtMs = Math.max(this.#primaryHeardAtMs, nowMs - (seen.receiver?.lastMessageAgeMs ?? Number.POSITIVE_INFINITY));
      // A delayed replica that deliberately requests no WAL yet counts as streaming.
      if (streams || isHoldingBack(this.#state?.members[this.#self], seen)) this.#streamedAtMs[this.#self] = nowMs;
      return;
    }
    this.#repair = NO_REPAIR;
    for (const sender of seen.senders) {
      const name = parseStreamName(sender.applicationName);
      if (name?.term === term && sender.state === 'streaming') this.#streamedAtMs[name.id] = nowMs;
    }
    if (!seen.synchronousNamesInForce) this.#namesInForceSince = null;
    else if (this.#namesInForceSince?.names !== seen.synchronousNames) {
      // Use the flush LSN, not the insert LSN. Every commit acknowledged under the old names was flushed here before, whereas the insert LSN may lie past a page header that is never sent to a replica on its own.
      this.#namesInForceSince = { names: seen.synchronousNames, lsn: seen.flushLsn };
    }
  }

  /** Discards the facts about the previous postmaster. Call this whenever the local postmaster starts or exits. */
  noteServerLife(): void {
    this.#open = null;
    this.xidBoundary = null;
    this.#namesInForceSince = null;
    this.#slots = null;
    this.#leftoverSlots = [];
  }

  /** Records a start of the server in the given role. If the previous postmaster was never observed, `previousStartedAtMs` becomes null. */
  noteStart(as: 'primary' | 'replica'): void {
    this.endedLife = as === 'primary' ? this.#life : null;
    this.#life = null;
    this.restart = null;
  }

  /** Start time of the previous postmaster. Null if it is unknown, or if this server is not a restarted primary. */
  endedLife: number | null = null;
  /** See `MemberReport.restart`. */
  restart: Restart | null = null;

  /** See `MemberReport.xidBoundary`. It decides the commit status of transactions from before this postmaster became the primary. */
  xidBoundary: string | null = null;

  /** Returns the time since the last message from the current term's primary. */
  primarySilentMs(nowMs: number): number {
    return nowMs - Math.max(this.#primaryHeardAtMs, this.#ruleAtMs);
  }

  /** Records that the store has confirmed a report that was sent at `sentAtMs`. */
  noteLease(sentAtMs: number): void {
    this.#leaseSentAtMs = Math.max(this.#leaseSentAtMs, sentAtMs);
  }

  noteOpen(term: number, barrierLsn: bigint, atWallMs: number): void {
    this.#open = { term, barrierLsn, confirmed: false, atWallMs };
  }

  noteConfirmed(term: number): void {
    if (this.#open?.term === term) this.#open = { ...this.#open, confirmed: true };
  }

  noteDrained(intentId: string): void {
    this.#drainedIntent = intentId;
  }

  noteRepair(outcome: 'done' | 'failed', nowMs: number, fault: RepairFault = 'unknown'): void {
    this.#repair = outcome === 'done' ? NO_REPAIR : { attempts: this.#repair.attempts + 1, lastAtMs: nowMs, fault };
  }

  /** Clears the repair backoff when the disk has free space again, so that a repair that failed for lack of space is retried at once. */
  noteRoom(): void {
    this.#repair = NO_REPAIR;
  }

  noteDamage(isDamaged: boolean): void {
    this.#isDamaged = isDamaged;
  }

  noteReleased(): void {
    this.#isReleased = true;
  }

  /** The term in which this primary is open to routers, or null. */
  get openTerm(): number | null {
    return this.#open?.confirmed ? this.#open.term : null;
  }

  /** All WAL that this primary had when it started lies before this LSN. Null until the primary is open. */
  get openLsn(): Lsn | null {
    return this.#open?.confirmed ? this.#open.barrierLsn : null;
  }

  local(promisedTerm: number, busy: boolean): LocalFacts {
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
      isDamaged: this.#isDamaged,
      fullAtMs: { ...this.#fullAtMs },
      source: this.#source,
    };
  }
}

/** True for a managed physical slot. A slot that has lost its WAL counts as missing, so it is recreated. */
function isUsable(slot: Slot): boolean {
  return slot.kind === 'physical' && slot.name.startsWith('understudy_') && slot.walStatus !== 'lost';
}

/** On a replica, a failover slot that is not synchronized from the primary is left over from when this server was the primary. */
function isLeftover(slot: Slot): boolean {
  return slot.kind === 'logical' && slot.failover && !slot.synced && !slot.active;
}
