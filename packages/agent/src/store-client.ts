// The agent's connection to the store that holds the cluster state. Members never communicate directly. Each member
// publishes its status report to the store, receives the other members' reports from the store, and changes the cluster
// state by compare-and-swap.

import {
  type ClusterState,
  deriveStateChangeEvents,
  type EventKind,
  type MemberId,
  type MemberReport,
  type Store,
  type UnsavedEvent,
  type VersionedState,
} from '@understudy/core/cluster';
import { type AgentDecision, type ObservedMember, updateObservedMember } from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';
import type { AgentOptions } from './messages.ts';
import type { LocalAgentStateTracker } from './state/local-facts.ts';

/**
 * Delay before the next state change after a store request has failed. A compare-and-swap conflict is not a failure:
 * the agent decides again at once.
 */
const STORE_RETRY_MS = 200;

interface StoreClientDependencies {
  readonly store: Store;
  readonly localState: LocalAgentStateTracker;
  readonly emit: (kind: EventKind, message: string) => void;
  readonly onEvent: (event: UnsavedEvent) => void;
  /** Called when something has changed that may lead to a different decision. */
  readonly onChange: () => void;
}

/** Publishes this member's reports, caches the cluster state and all members' reports, and submits state changes. */
export class AgentStoreClient {
  readonly #options: AgentOptions;
  readonly #deps: StoreClientDependencies;
  readonly #members = new Map<MemberId, ObservedMember>();
  #versionedState: VersionedState | null = null;
  #confirmedAtMs = monotonicMs();
  #reconnectedAtMs = monotonicMs();
  #lastPublishedSequence = 0;
  #lastPublished = { signature: '', atMs: Number.NEGATIVE_INFINITY, idleExtensionMs: 0 };
  #isSubmittingChange = false;
  /**
   * True while the outcome of a submitted change is unknown. Initially true, because a previous agent process may have
   * exited with a change in flight.
   */
  #hasChangeInDoubt = true;
  #changeSubmittedAtMs = Number.NEGATIVE_INFINITY;
  #retryAtMs = 0;

  constructor(options: AgentOptions, deps: StoreClientDependencies) {
    this.#options = options;
    this.#deps = deps;
  }

  /** The latest cluster state, or null before the first one has arrived. */
  get state(): ClusterState | null {
    return this.#versionedState?.state ?? null;
  }

  /** The latest report of each member, including this one. */
  get members(): ReadonlyMap<MemberId, ObservedMember> {
    return this.#members;
  }

  /** The send time of the latest report that the store has confirmed. */
  get confirmedAtMs(): number {
    return this.#confirmedAtMs;
  }

  /**
   * Returns the milliseconds since the last confirmed report was sent. An idle cluster reports less often; that
   * deliberate extra delay (`idleExtensionMs`) is subtracted.
   */
  msSinceLastConfirmation(now: number): number {
    return Math.max(0, now - this.#confirmedAtMs - this.#lastPublished.idleExtensionMs);
  }

  get nextSequence(): number {
    return this.#lastPublishedSequence + 1;
  }

  get isSubmittingChange(): boolean {
    return this.#isSubmittingChange;
  }

  get hasChangeInDoubt(): boolean {
    return this.#hasChangeInDoubt;
  }

  /** When the last change was submitted. */
  get changeSubmittedAtMs(): number {
    return this.#changeSubmittedAtMs;
  }

  /** Starts watching the store. Returns a function that stops watching. */
  subscribe(): () => void {
    return this.#deps.store.watch({
      onState: versioned => this.#onState(versioned),
      onReport: report => this.#onReport(report),
    });
  }

  #onState(versioned: VersionedState): void {
    const nowMs = monotonicMs();
    if (this.#versionedState && versioned.revision <= this.#versionedState.revision) return;
    this.#versionedState = versioned;
    this.#deps.localState.recordState(versioned.state, nowMs);
    this.#deps.onChange();
  }

  #onReport(report: MemberReport): void {
    const nowMs = monotonicMs();
    if (report.id === this.#options.member) return;
    const previous = this.#members.get(report.id);
    const { leaseMs } = this.#options.failover;
    this.#members.set(
      report.id,
      updateObservedMember(previous, report, nowMs, { leaseMs, storeReconnectedAtMs: this.#reconnectedAtMs }),
    );
    this.#deps.localState.recordReport(report, nowMs);
    if (!previous || joinDecisionRelevantFields(previous.report) !== joinDecisionRelevantFields(report))
      this.#deps.onChange();
  }

  /**
   * Adds this member's own report to the cache at once, whether or not the report gets published, so that the agent's
   * next decision uses it.
   */
  recordOwnReport(report: MemberReport, now: number): void {
    this.#members.set(report.id, { report, lastSeenAtMs: now });
    this.#deps.localState.recordReport(report, now);
  }

  /**
   * Publishes the report if a heartbeat is due, if `idleExtensionMs` has changed, or if a field that affects other
   * members' decisions has changed. `idleExtensionMs` is the extra delay before the next report while the cluster is
   * idle. The report carries this delay as `idleExtensionMs`. Resolves when the store has responded, and never rejects.
   */
  async publishReport(report: MemberReport, now: number, idleExtensionMs: number): Promise<void> {
    const signature = joinDecisionRelevantFields(report);
    const lastPublished = this.#lastPublished;
    if (
      signature === lastPublished.signature &&
      idleExtensionMs === lastPublished.idleExtensionMs &&
      now - lastPublished.atMs < this.#options.failover.heartbeatMs - 10
    )
      return;
    this.#lastPublished = { signature, atMs: now, idleExtensionMs };
    this.#lastPublishedSequence = report.sequence;
    await this.#deps.store.publishReport(idleExtensionMs === 0 ? report : { ...report, idleExtensionMs }).then(
      () => {
        this.#deps.localState.recordLeaseRenewal(now);
        if (now - this.#confirmedAtMs - lastPublished.idleExtensionMs > this.#options.failover.leaseMs)
          this.#reconnectedAtMs = monotonicMs();
        // Record when the report was sent, not when the confirmation arrived. The confirmation proves only that the
        // store was reachable at the send time. Using the later time would overstate how long other members have been
        // silent.
        this.#confirmedAtMs = Math.max(this.#confirmedAtMs, now);
        // A report has `sight` (the results of probing the other members) only while some replica has lost contact with
        // the primary. Each confirmed report then proves that the primary has been silent for longer, which may change
        // the agent's decision.
        if (report.sight) this.#deps.onChange();
      },
      () => undefined,
    );
  }

  /**
   * Submits a state change by compare-and-swap. Does nothing while another change is in flight, or just after a store
   * request has failed. A skipped change is not lost, because the agent's next call of `decide` returns it again.
   */
  async submitChange(nextState: ClusterState, reason: string, inputs: AgentDecision['inputs']): Promise<void> {
    await this.#runChangeIfIdle(async current => {
      this.#changeSubmittedAtMs = monotonicMs();
      try {
        const result = await this.#deps.store.compareAndSwap(current.revision, nextState);
        this.#hasChangeInDoubt = false;
        this.#onState(result.current);
        if (result.kind === 'conflict') return;
        for (const event of deriveStateChangeEvents(current.state, nextState, {
          by: this.#options.member,
          atMs: Date.now(),
          reason,
          inputs,
        }))
          this.#deps.onEvent(event);
      } catch (error) {
        this.#hasChangeInDoubt = true;
        this.#deps.emit(
          'action-failed',
          `${this.#options.member} could not update the state of the cluster, and will try again: ${(error as Error).message}.`,
        );
        throw error;
      }
    });
  }

  /**
   * Writes the current state back unchanged, by compare-and-swap. The write advances the revision, so no change that
   * was sent earlier can still succeed.
   *
   * Without this write, a change whose response was lost (possibly sent by a previous agent process) could be applied
   * later. The agent must rule that out before it sets `synchronous_standby_names` from the cached cluster state.
   */
  async invalidateInDoubtChanges(): Promise<void> {
    await this.#runChangeIfIdle(async ({ revision, state }) => {
      this.#onState((await this.#deps.store.compareAndSwap(revision, state)).current);
      this.#hasChangeInDoubt = false;
    });
  }

  /**
   * Runs `attempt`, unless no cluster state has arrived yet, another change is in flight, or an attempt failed within
   * the last `STORE_RETRY_MS`. A skipped attempt is not queued.
   */
  async #runChangeIfIdle(attempt: (current: VersionedState) => Promise<void>): Promise<void> {
    if (!this.#versionedState || this.#isSubmittingChange || monotonicMs() < this.#retryAtMs) return;
    this.#isSubmittingChange = true;
    await attempt(this.#versionedState)
      .catch(() => {
        this.#retryAtMs = monotonicMs() + STORE_RETRY_MS;
      })
      .finally(() => {
        this.#isSubmittingChange = false;
        this.#deps.onChange();
      });
  }
}

/**
 * Joins the report fields that affect other members' decisions into one string. When the string changes, the report is
 * published at once. Changes in other fields wait for the next heartbeat.
 */
function joinDecisionRelevantFields(report: MemberReport): string {
  const { server, promisedTerm, openTerm, operation, alarms, startedAtMs, pendingRestart, installedVersion, sight } =
    report;
  const fields: unknown[] = [
    server.kind,
    promisedTerm,
    openTerm,
    operation?.kind,
    alarms.join(),
    report.failure,
    report.findings?.map(({ code }) => code).join(),
    report.isDamaged,
    report.wrongCopy,
    report.lacksFeedback,
    report.unsafeSettings?.join(),
    report.unsafeCommitDefaults,
    report.diskFailure,
    report.isPaused,
    report.cancelledReaders?.pids.join(),
    report.diskFullForMs !== undefined,
    startedAtMs,
    report.restart?.before,
    report.sequenceAdvance?.readyDatabases.length,
    report.agentXids?.incompleteFrom,
    pendingRestart?.join(),
    report.rolledBack?.names.join(),
    report.settingsVersion,
    JSON.stringify(report.resultSettings),
    installedVersion,
    JSON.stringify([report.collations, report.usedLibraries, report.neededLibraries, report.missingLibraries]),
    sight?.reached.join(),
    sight?.refused.join(),
    sight?.lost.join(),
    report.source?.servers.map(({ host, port, role }) => `${host}:${port} ${role}`).join(),
    report.source?.faults.some(({ hasAnswered }) => hasAnswered),
    report.source?.endsWithShutdown,
  ];
  if (server.kind === 'replica') {
    const { walEnd, receiver, followsAs, replayPaused, timeline } = server;
    fields.push(
      followsAs,
      receiver?.streaming,
      replayPaused,
      timeline,
      followsAs === null ? walEnd?.lsn : walEnd !== null,
    );
  }
  if (server.kind === 'primary') {
    fields.push(server.timeline, server.synchronousNames, server.synchronousNamesInForce);
    // A start waits until the primary reports its replicas' connections.
    fields.push(server.senders.length);
    // The next primary must know of each slot, to report its loss.
    fields.push(server.otherSlots?.join(), server.logicalSlots?.map(({ name }) => name).join());
  }
  return fields.map(String).join('|');
}
