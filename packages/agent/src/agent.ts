// The agent's main loop. One agent runs beside each PostgreSQL server. In every iteration the agent observes the
// server, publishes a member report to the store, calls the pure `decideNextActions` function, and hands the resulting
// actions to the `ActionExecutor`.
//
// The loop wakes on a timer and on every relevant change (a new cluster state, a report, the postmaster's exit). Slow
// work runs in the background, so a hung server never blocks the loop.
//
// Vocabulary:
//
// - A term is the number of an election. A member promises a term by agreeing to accept no WAL from a primary of a
//   lower term.
// - `rule`, in the cluster state, names the primary and the synchronous standbys of the current term. The rule is
//   `established` once those standbys have flushed the new primary's WAL.
// - An intent is an operation that an operator has requested, such as a switchover.
// - A server is released when Understudy stops managing it and leaves it running.

import {
  type EventKind,
  getLoginRefusal,
  type MemberReport,
  type PostgresSettings,
  type Store,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import {
  type AgentDecision,
  type AgentView,
  computePeerProbeTimings,
  decideNextActions,
  getLsnIfClusterIdle,
  getPrimaryReportOverdueAtMs,
  mayOldPrimaryServeReads,
  selectPeersToProbe,
  shouldBeStreaming,
  shouldLetLeaseExpire,
} from '@understudy/core/failover';
import { explainDeniedAccess, monotonicMs, readCpuWaitMs, WakeSignal } from '@understudy/os';
import {
  findExitCause,
  findReplayFailure,
  findStartFailureCause,
  type PostmasterExit,
} from '@understudy/postgres/instance';
import { type ActionContext } from './actions/context.ts';
import { ActionExecutor } from './actions/executor.ts';
import { describeFailedAction } from './actions/failure-message.ts';
import { requireSystemId } from './actions/repair.ts';
import { AccessRulesSync } from './maintenance/access-sync.ts';
import { isOnlyMemberOnHost, ServerMaintenance } from './maintenance/maintenance.ts';
import { ReplayGuard } from './maintenance/replay-guard.ts';
import { SettingsRollback } from './maintenance/settings-rollback.ts';
import { ClusterSettingsSync, type SettingsProposal } from './maintenance/settings-sync.ts';
import { SimulatedLagSync } from './maintenance/simulated-lag-sync.ts';
import type { AgentOptions } from './messages.ts';
import { PrimaryCommitProbe } from './monitoring/commit-monitors.ts';
import { IdleModeDetector } from './monitoring/idle-mode.ts';
import { OverloadDetector } from './monitoring/overload.ts';
import { PeerReachabilityProbe } from './monitoring/peer-probe.ts';
import { RemoteApplyMonitor } from './monitoring/remote-apply-monitor.ts';
import { SaturationMonitor } from './monitoring/saturation.ts';
import { isUnreadableData, ServerMonitor } from './monitoring/server-monitor.ts';
import { SettingsMonitor } from './monitoring/settings-monitor.ts';
import { SourceClusterMonitor } from './monitoring/source-monitor.ts';
import { DataFaultTracker } from './state/data-faults.ts';
import { LocalAgentStateTracker } from './state/local-facts.ts';
import { AgentStoreClient } from './store-client.ts';
import { TransitionEventEmitter } from './transition-events.ts';

/**
 * Observation interval while the agent waits for its server to change (as in an election or a promotion), or for the
 * standbys to flush a certain LSN.
 */
const AWAITING_CHANGE_INTERVAL_MS = 20;
/**
 * Observation interval right after a promotion. The replicas connect within a few milliseconds, and all writes wait
 * until the agent has observed their connections.
 */
const POST_PROMOTION_INTERVAL_MS = 4;
const POST_PROMOTION_WINDOW_MS = 100;
/**
 * Observation interval while the postmaster is stopped by a signal (SIGSTOP). The interval is short so that the agent
 * quickly declares the server hung.
 */
const SUSPENDED_INTERVAL_MS = 50;
/** Interval between iterations while an action runs. */
const BUSY_INTERVAL_MS = 80;
/** The primary's agent keeps the short observation interval for this long after an action or a state change. */
const RECENT_CHANGE_WINDOW_MS = 1000;

/** In idle mode, file watches report most changes of the configuration, so the files are compared only this often. */
const IDLE_SYNC_INTERVAL_MS = 10_000;

export interface AgentDependencies
  extends Pick<ActionContext, 'server' | 'binaries' | 'termPromiseFile' | 'promotionMarker' | 'onLeftCluster'> {
  readonly store: Store;
  readonly onEvent: (event: UnsavedEvent) => void;
  /** Receives why the control file cannot be read, or null. Without that file, the agent can publish no report. */
  readonly onUnreadableData?: (why: string | null) => void;
}

function describeExitStatus({ signal, exitCode }: PostmasterExit): string {
  if (signal) return `killed by ${signal}`;
  return exitCode === null ? 'its log gives no cause, so it was probably killed' : `exit code ${exitCode}`;
}

/** Writes a line to stdout, which is redirected to the member's log file. */
function log(line: string): void {
  process.stdout.write(`${new Date().toISOString()} ${line}\n`);
}

/**
 * Runs one member's loop: observe, report, decide, act. All decisions come from `decideNextActions`, and all changes to
 * the server go through `ActionExecutor`.
 */
export class Agent {
  readonly #options: AgentOptions;
  readonly #deps: AgentDependencies;
  readonly #localState: LocalAgentStateTracker;
  readonly #dataFaults: DataFaultTracker;
  readonly #monitor: ServerMonitor;
  readonly #executor: ActionExecutor;
  readonly #maintenance: ServerMaintenance;
  readonly #settingsMonitor: SettingsMonitor;
  readonly #settingsRollback: SettingsRollback;
  readonly #settingsSync: ClusterSettingsSync;
  readonly #accessSync: AccessRulesSync;
  readonly #lagSync: SimulatedLagSync;
  readonly #replayGuard: ReplayGuard;
  readonly #remoteApply: RemoteApplyMonitor;
  readonly #commitProbe: PrimaryCommitProbe;
  readonly #peerProbe: PeerReachabilityProbe;
  readonly #sourceMonitor: SourceClusterMonitor;
  readonly #storeClient: AgentStoreClient;
  readonly #transitionEvents: TransitionEventEmitter;
  /** Signalled when something has changed, so that the loop decides now instead of at the next tick. */
  readonly #wakeup = new WakeSignal();
  readonly #overload = new OverloadDetector(() => readCpuWaitMs('self'));
  readonly #saturation = new SaturationMonitor();
  readonly #idleMode: IdleModeDetector;
  #lastActionStartedAtMs = Number.NEGATIVE_INFINITY;
  #syncedAtMs = 0;
  /** Undefined before the first observation. */
  #whyDataIsUnreadable: string | null | undefined;
  #lastObserveError: Error | null = null;
  /** True while the log of a failed start is read. The next start depends on what it says. */
  #isExplainingFailedStart = false;
  #stopping = false;

  constructor(options: AgentOptions, deps: AgentDependencies) {
    this.#options = options;
    this.#deps = deps;
    const emit = this.#emit.bind(this);
    this.#idleMode = new IdleModeDetector(deps.server.spec.paths, monotonicMs, () => this.#wakeup.notify());
    const maintenanceClock = (): number => this.#idleMode.maintenanceClockMs();
    this.#localState = new LocalAgentStateTracker(options.member, monotonicMs());
    this.#dataFaults = new DataFaultTracker(deps.server, options.failover.replicaTimeoutMs);
    this.#storeClient = new AgentStoreClient(options, {
      store: deps.store,
      localState: this.#localState,
      emit,
      onEvent: deps.onEvent,
      onChange: () => this.wake(),
    });
    this.#transitionEvents = new TransitionEventEmitter(options.member, emit);
    this.#monitor = new ServerMonitor(deps.server, options.failover, monotonicMs, () => this.#idleMode.isIdle);
    const context = { member: options.member, server: deps.server, now: monotonicMs, emit, log };
    this.#maintenance = new ServerMaintenance({
      ...context,
      rebuildsIndexes: options.rebuildsIndexes,
      monitor: this.#monitor,
      store: this.#storeClient,
      wake: () => this.wake(),
      maintenanceClock,
    });
    this.#settingsMonitor = new SettingsMonitor(deps.server, deps.binaries, maintenanceClock);
    this.#settingsRollback = new SettingsRollback(deps.server, () => this.#storeClient.state);
    this.#settingsSync = new ClusterSettingsSync({
      member: options.member,
      server: deps.server,
      overrides: () => this.#settingsRollback.clusterOverrides,
      reload: version => this.#settingsMonitor.reloadServer(version),
      onFileChange: () => this.wake(),
      onError: error =>
        emit('action-failed', `The cluster's settings could not be applied on ${options.member}: ${error.message}`),
    });
    this.#accessSync = new AccessRulesSync(deps.server, () => this.wake(), options.ignoresLocalRules);
    this.#lagSync = new SimulatedLagSync(deps.server, error =>
      this.#emit('action-failed', `The simulated lag could not be changed: ${error.message}`),
    );
    this.#replayGuard = new ReplayGuard({
      ...context,
      view: () => (this.#stopping ? null : this.#buildView()),
      publishReport: () => this.#publishReport(this.#buildReport(), monotonicMs()),
    });
    this.#remoteApply = new RemoteApplyMonitor(deps.server);
    this.#commitProbe = new PrimaryCommitProbe(deps.server);
    this.#peerProbe = new PeerReachabilityProbe(options.failover, () => this.#wakeup.notify());
    this.#sourceMonitor = new SourceClusterMonitor(options.member, deps.server, () => this.#wakeup.notify(), log);
    this.#executor = new ActionExecutor({
      ...context,
      binaries: deps.binaries,
      repository: options.repository,
      termPromiseFile: deps.termPromiseFile,
      localState: this.#localState,
      dataFaults: this.#dataFaults,
      settingsRollback: this.#settingsRollback,
      monitor: this.#monitor,
      promotionMarker: deps.promotionMarker,
      systemId: () => requireSystemId(this.#storeClient.state?.systemId ?? null),
      clusterState: () => this.#storeClient.state,
      isOnlyMemberOnHost: () => isOnlyMemberOnHost(this.#storeClient.state ?? { members: {} }, options.member),
      mayOldPrimaryServeReads: () => mayOldPrimaryServeReads(this.#buildView()!, monotonicMs()),
      wake: () => this.wake(),
      onLeftCluster: deps.onLeftCluster,
    });
  }

  /** Runs the loop until `stop` or `stopDeciding` is called. */
  async run(): Promise<void> {
    const { server, promotionMarker } = this.#deps;
    if (await promotionMarker.exists()) {
      await server.fence();
      await promotionMarker.remove();
      this.#emit(
        'server-fenced',
        `Understudy killed PostgreSQL on ${this.#options.member}. Its promotion had been interrupted, and must not take effect later.`,
      );
    }
    if (await server.attachIfRunning()) {
      this.#monitor.reset();
      this.#emit(
        'server-adopted',
        `PostgreSQL on ${this.#options.member} (process ${server.pid}) was already running. Understudy manages it from now on, without a restart.`,
      );
      await this.applySettings(server.spec.settings.operatorSettings);
    }
    await Promise.all([this.#dataFaults.load(), this.#settingsRollback.load()]);
    const unwatch = this.#storeClient.subscribe();
    while (!this.#stopping) {
      await this.#observeIfDue();
      if (this.#stopping) break;
      const iterationAtMs = monotonicMs();
      this.#reportAndDecide();
      await this.#waitForNextIteration(iterationAtMs);
    }
    this.#idleMode.exit();
    this.#peerProbe.setTargets([]);
    unwatch();
  }

  /**
   * Waits until something changes, an observation is due, or the primary's report becomes overdue. The deadline is
   * recomputed after each timeout, because a new report from the primary may have postponed the deadline.
   */
  async #waitForNextIteration(iterationAtMs: number): Promise<void> {
    const remainingMs = (): number => {
      const view = this.#buildView();
      const overdueAtMs =
        view !== null && getPrimaryReportOverdueAtMs(view) > iterationAtMs
          ? getPrimaryReportOverdueAtMs(view)
          : Number.POSITIVE_INFINITY;
      // The end of an action wakes the loop. Until then the last observation may only get older.
      const dueAtMs = this.#executor.busy
        ? iterationAtMs + BUSY_INTERVAL_MS
        : this.#monitor.observedAtMs + this.#observeIntervalMs();
      return Math.min(dueAtMs, overdueAtMs) - monotonicMs();
    };
    while ((await this.#wakeup.wait(Math.max(1, Math.ceil(remainingMs())))) === 'timeout' && remainingMs() > 0);
  }

  /** Leaves idle mode and wakes the loop, because something happened that may require a decision. */
  wake(): void {
    this.#idleMode.exit();
    this.#wakeup.notify();
  }

  /** Applies the operator's PostgreSQL settings. A failure is emitted as an event instead of being thrown. */
  async applySettings(postgres: PostgresSettings): Promise<void> {
    await this.#settingsRollback
      .applyFileSettings(postgres)
      .catch((error: Error) =>
        this.#emit(
          'action-failed',
          `PostgreSQL's settings could not be applied on ${this.#options.member}: ${error.message}`,
        ),
      );
    this.#settingsMonitor.reloadServer();
    this.wake();
  }

  /**
   * Switches to new passwords. A primary sets the passwords of the managed roles, and a replica uses the new ones for
   * streaming.
   */
  applyCredentials(credentials: AgentOptions['credentials']): void {
    this.#deps.server.setCredentials(credentials);
    this.#maintenance.markManagedObjectRepairDue();
    this.wake();
  }

  /** Ends the loop and leaves the server running as it is. */
  stopDeciding(): void {
    this.#stopping = true;
    this.#wakeup.notify();
  }

  /** Ends the loop and shuts the server down cleanly. The parameters are those of `PostgresServer.stop`. */
  async stop(timeoutMs: number, onWait?: () => void): Promise<void> {
    this.stopDeciding();
    await this.#executor.abort();
    this.#localState.sequenceAdvance?.abort();
    await this.#maintenance.runBeforeShutdown();
    await this.#deps.server.stop(timeoutMs, onWait);
  }

  /**
   * Handles the postmaster's exit: discards what was known about the running server, records a failed start if there
   * was one, and wakes the loop. Must be called as soon as the postmaster has exited.
   */
  onPostmasterExit(exit: PostmasterExit): void {
    const isIntended =
      this.#stopping || this.#deps.server.isShuttingDown || this.#executor.operation?.kind === 'stopping';
    if (this.#monitor.report()?.kind === 'starting' && !isIntended) void this.#recordFailedStart(exit);
    else if (!this.#stopping && !this.#executor.busy) void this.#reportUnexpectedExit(exit);
    this.#monitor.reset();
    this.#localState.resetPostmasterState();
    this.#settingsMonitor.reset();
    this.wake();
  }

  /**
   * Records a failed start: the server exited before it ever responded. The next start is delayed, and repeated
   * failures raise an alarm.
   */
  async #recordFailedStart(exit: PostmasterExit): Promise<void> {
    this.#isExplainingFailedStart = true;
    const failure = await this.#deps.server.describeStartFailure();
    const cause = (exit.signal ? null : findStartFailureCause(failure.detail ?? '')) ?? describeExitStatus(exit);
    this.#localState.recordFailureMessage(cause);
    const view = this.#buildView();
    const isTrialNext =
      view !== null &&
      failure.code !== 'port-in-use' &&
      (await this.#settingsRollback.recordFailedStart(cause, view, monotonicMs()));
    if (!isTrialNext) this.#localState.recordRepairOutcome('failed', monotonicMs());
    this.#dataFaults.recordExit(failure.detail ?? '');
    this.#emit('start-failed', `PostgreSQL on ${this.#options.member} failed to start: ${cause}.`, {
      failed: failure.code,
    });
    this.#isExplainingFailedStart = false;
    this.#wakeup.notify();
  }

  /** A postmaster that a signal has killed logs nothing, so its exit is reported at once, without reading the log. */
  async #reportUnexpectedExit(exit: PostmasterExit): Promise<void> {
    const { member } = this.#options;
    const { rule, standby } = this.#storeClient.state ?? {};
    const role = rule?.primary === member && !standby ? 'primary' : 'replica';
    const logTail = exit.signal ? '' : await this.#deps.server.readLogTail().catch(() => '');
    // A replica whose replay fails can accept connections first. It will fail at the same record after each start.
    const replayFailure = findReplayFailure(logTail);
    if (replayFailure !== null) {
      this.#localState.recordFailureMessage(replayFailure);
      this.#localState.recordRepairOutcome('failed', monotonicMs());
    }
    const logged = replayFailure ?? findExitCause(logTail);
    this.#dataFaults.recordExit(logTail);
    this.#emit(
      'server-exited',
      `PostgreSQL on the ${role} ${member} exited unexpectedly: ${logged ?? describeExitStatus(exit)}.`,
    );
  }

  /**
   * Records that the routers have no open transaction left on the primary. The switchover with this intent ID waits for
   * that moment.
   */
  onRoutersDrained(intentId: string): void {
    this.#localState.recordRoutersDrained(intentId);
    this.#wakeup.notify();
  }

  /**
   * Starts an observation if the interval has passed, if the last observation is out of date, or if the server's state
   * is unknown. Waits for the result only for a limited time. If the server hangs, the observation continues in the
   * background.
   *
   * As long as the server's state is known:
   *
   * - A change in the store starts no observation. The loop handles the change at once, using the last completed
   *   observation.
   * - While an action runs, the server is observed only once per heartbeat, to tell a slow action from a hung server.
   *   The executor observes the server when the action ends.
   */
  async #observeIfDue(): Promise<void> {
    const intervalMs = this.#observeIntervalMs();
    const isStateUnknown = this.#monitor.report() === null;
    const isRecent = this.#isObservationCurrent() && monotonicMs() - this.#monitor.observedAtMs < intervalMs;
    if (!isStateUnknown && (this.#executor.busy ? !this.#isObservationDueDuringAction() : isRecent)) return;
    this.#monitor
      .observe()
      .then(
        () => this.#recordObserveResult(null),
        (error: Error) => this.#recordObserveResult(error),
      )
      .finally(() => this.#wakeup.notify());
    if ((await this.#wakeup.wait(Math.min(intervalMs, this.#options.failover.heartbeatMs))) === 'timeout')
      this.#idleMode.exit();
  }

  #isObservationDueDuringAction(): boolean {
    const { pid, isShuttingDown } = this.#deps.server;
    const sinceMs = Math.max(this.#monitor.observedAtMs, this.#lastActionStartedAtMs);
    return pid !== null && !isShuttingDown && monotonicMs() - sinceMs >= this.#options.failover.heartbeatMs;
  }

  /**
   * Emits an event for a failed observation, unless the previous observation failed with the same message. A persistent
   * failure would otherwise produce four events per second and push all other events out of the event log.
   */
  #recordObserveResult(error: Error | null): void {
    const failure = error && explainDeniedAccess(error, this.#options.directory);
    const { member } = this.#options;
    const why = failure !== null && isUnreadableData(failure) ? failure.message : null;
    if (why !== this.#whyDataIsUnreadable) this.#deps.onUnreadableData?.(why);
    this.#whyDataIsUnreadable = why;
    if (failure !== null && why === null && failure.message !== this.#lastObserveError?.message)
      this.#emit(
        'action-failed',
        `PostgreSQL on ${member} could not be checked: ${failure.message.replace(/\.$/, '')}.`,
      );
    this.#lastObserveError = failure;
  }

  /**
   * True if the last observation began after the last action ended and after the member last promised a term. Only then
   * may the member's report count as a vote in an election.
   */
  #isObservationCurrent(): boolean {
    return this.#monitor.validAsOfMs >= Math.max(this.#executor.lastActionEndedAtMs, this.#executor.promisedAtMs);
  }

  #reportAndDecide(): void {
    const { state, members } = this.#storeClient;
    const primary = state?.rule && members.get(state.rule.primary);
    this.#monitor.updateHangTimers(getLoginRefusal(primary?.report.server ?? null) !== undefined);
    const report = this.#buildReport();
    const now = monotonicMs();
    const observation = this.#monitor.observation;
    if (observation) this.#localState.recordObservation(observation, this.#monitor.respondedAtMs);
    if (!report) return;
    this.#storeClient.recordOwnReport(report, now);
    if (this.#transitionEvents.updateDiskSpace(report.diskFullForMs === undefined))
      this.#localState.resetRepairBackoff();
    this.#transitionEvents.updateServerState(report.server, observation !== null);
    // PostgreSQL writes a file at every login, so a full disk makes logins fail. In that case only the full disk is
    // reported.
    this.#maintenance.recordLoginRefusal(
      report.diskFullForMs === undefined && !getLoginRefusal(report.server) ? this.#monitor.loginError : null,
      this.#monitor.hasNeverResponded,
    );
    this.#updateIdleMode(now);
    void this.#publishReport(report, now);
    const settingsProposal = this.#syncSettings(report, now);
    if (report.server.kind === 'primary' || report.server.kind === 'replica')
      this.#settingsMonitor
        .checkIfDue(() => this.#wakeup.notify())
        .catch((error: Error) => log(`reading the settings: ${error.message}`));
    if (this.#storeClient.state) this.#sourceMonitor.runIfDue(this.#storeClient.state, report.server);
    this.#localState.recordSourceCluster(this.#sourceMonitor.observation);
    const view = this.#buildView();
    if (!view) return;
    this.#peerProbe.setTargets(
      selectPeersToProbe(view, this.#primarySilenceAtLastObservationMs(), now).map(id => view.state.members[id]!),
    );
    void this.#commitProbe.update(view);
    void this.#remoteApply.update(view, report.server);
    this.#replayGuard.update(observation);
    const decisions = decideNextActions(view, now);
    if (decisions.some(({ action }) => action.kind !== 'alarm')) this.#idleMode.exit();
    this.#maintenance.recordAccessProblem(this.#accessSync.describeProblem(view, report));
    this.#maintenance.runIfDue(
      view,
      report,
      view.state.rule?.primary === view.self && this.#localState.confirmedTerm === view.state.rule.term,
    );
    this.#dataFaults
      .checkIfDue(observation, shouldBeStreaming(view, now), now)
      .catch((error: Error) => log(`checking the replication: ${error.message}`));
    if (decisions.length === 0 && !view.local.busy) this.#maintenance.runHousekeepingIfDue(view);
    // Alarms are not evaluated while the agent is busy, so the previous alarms stay in effect.
    if (!view.local.busy) this.#transitionEvents.updateAlarms(decisions, this.#localState.lastFailureMessage);
    for (const decision of decisions) this.#executeDecision(decision);
    // A change in flight keeps the agent busy, so the settings wait for other work and for a store that responds.
    const isFree = !view.local.busy && decisions.every(({ action }) => action.kind === 'alarm');
    if (settingsProposal && isFree && this.#storeClient.msSinceLastConfirmation(now) < view.config.leaseMs / 2)
      void this.#storeClient.submitChange(settingsProposal.nextState, settingsProposal.reason, {});
  }

  async #publishReport(report: MemberReport | null, now: number): Promise<void> {
    if (report && !shouldLetLeaseExpire(this.#storeClient.state, report))
      await this.#storeClient.publishReport(report, now, this.#extraIdleWaitMs());
  }

  /** Returns the change that the cluster's settings need, after an ALTER SYSTEM or to roll a setting back, or null. */
  #syncSettings(report: MemberReport, now: number): SettingsProposal | null {
    if (this.#idleMode.isIdle && now - this.#syncedAtMs < IDLE_SYNC_INTERVAL_MS) return null;
    this.#syncedAtMs = now;
    const { state } = this.#storeClient;
    if (state) void this.#accessSync.sync(state, report);
    if (state) void this.#lagSync.sync(state, report);
    const rollback = this.#settingsRollback;
    if (report.server.kind === 'primary' || report.server.kind === 'replica')
      rollback.recordRunning().catch((error: Error) => log(`recording the settings: ${error.message}`));
    this.#maintenance.recordRejectedSetting(rollback.fileProblem);
    return state && (this.#settingsSync.sync(state, report) ?? rollback.propose(state, report.id));
  }

  /**
   * Enters or leaves idle mode. Must run before the report is published, because in idle mode each report announces
   * that the next report will come later than usual.
   */
  #updateIdleMode(now: number): void {
    const view = this.#buildView();
    this.#idleMode.update(view !== null && this.#monitor.isHealthy ? getLsnIfClusterIdle(view, now) : null);
  }

  #buildView(): AgentView | null {
    const { member: self, failover: config } = this.#options;
    const { state, members, confirmedAtMs: storeConfirmedAtMs, isSubmittingChange } = this.#storeClient;
    if (state === null) return null;
    return {
      self,
      config,
      state,
      members: Object.fromEntries(members),
      local: {
        ...this.#localState.snapshot(
          this.#deps.termPromiseFile.term,
          this.#executor.busy ||
            isSubmittingChange ||
            this.#isExplainingFailedStart ||
            this.#settingsSync.delaysStart ||
            this.#accessSync.delaysStart ||
            this.#isObservationOutdatedByLoginError,
        ),
        ...this.#dataFaults.snapshot(this.#maintenance.damage),
        ...(this.#options.hasLocalStore && { leaseRenewalSentAtMs: monotonicMs() }),
      },
      storeSyncedAtMs: storeConfirmedAtMs,
      wallMs: Date.now(),
    };
  }

  /**
   * True if the server responded earlier but now refuses the agent's login, which makes the last observation out of
   * date. The agent may still step down in favour of another primary, but must not base other changes on that
   * observation. Always false on a member that must be cloned again or restarted.
   */
  get #isObservationOutdatedByLoginError(): boolean {
    const { loginError, hasNeverResponded } = this.#monitor;
    if (loginError === null || hasNeverResponded) return false;
    return this.#maintenance.damage === null && !getLoginRefusal(this.#monitor.report());
  }

  #executeDecision({ action, reason, inputs }: AgentDecision): void {
    switch (action.kind) {
      case 'alarm':
        return;
      case 'change-store':
        void this.#storeClient.submitChange(action.nextState, reason, inputs);
        return;
      default:
        if (this.#executor.mustWait(action.kind)) return;
        if (action.kind === 'set-synchronous-names' && this.#storeClient.hasChangeInDoubt) {
          void this.#storeClient.invalidateInDoubtChanges();
          return;
        }
        this.#lastActionStartedAtMs = monotonicMs();
        void this.#executor
          .execute(action, reason, inputs)
          .catch((error: Error) =>
            this.#emit('action-failed', describeFailedAction(action.kind, this.#options.member, error)),
          )
          .finally(() => this.#wakeup.notify());
    }
  }

  #buildReport(): MemberReport | null {
    const server = this.#monitor.report();
    if (!server) return null;
    const sourceReport = this.#sourceMonitor.buildReport(server);
    const failure = this.#localState.lastFailureMessage;
    const isElectedPrimary = this.#storeClient.state?.rule?.primary === this.#options.member;
    const noProgressMs = isElectedPrimary || server.kind === 'starting' ? this.#monitor.measureNoProgressMs() : null;
    return {
      id: this.#options.member,
      sequence: this.#storeClient.nextSequence,
      promisedTerm: this.#deps.termPromiseFile.term,
      systemId: this.#monitor.systemId,
      server,
      operation: this.#executor.operation ?? (this.#isObservationCurrent() ? null : { kind: 'reconfiguring' }),
      ...(noProgressMs === null ? {} : { noProgressMs }),
      ...(this.#overload.update(monotonicMs()) && { isOverloaded: true }),
      ...this.#saturation.update(this.#deps.server.pid, monotonicMs()),
      postmasterPid: this.#deps.server.pid,
      serverVersion: this.#monitor.observation?.serverVersion ?? null,
      startedAtMs: this.#monitor.observation?.startedAtMs ?? null,
      ...this.#settingsMonitor.reportFields,
      ...this.#settingsRollback.reportFields,
      ...this.#settingsSync.reportFields,
      ...this.#accessSync.reportFields,
      openTerm: server.kind === 'primary' ? this.#localState.confirmedTerm : null,
      openLsn: server.kind === 'primary' ? this.#localState.confirmedBarrierLsn : null,
      xidBoundary: server.kind === 'primary' ? this.#localState.xidBoundary : null,
      ...(server.kind === 'primary' ? this.#localState.sequenceReportFields : { firstOpenXid: null }),
      restart: server.kind === 'primary' ? this.#localState.restart : null,
      ...(sourceReport === null ? {} : { source: sourceReport }),
      ...this.#transitionEvents.reportFields,
      ...(failure === null ? {} : { failure }),
      ...this.#monitor.disk.reportFields,
      ...(this.#storeClient.state?.paused ? { isPaused: true } : {}),
      ...this.#maintenance.buildReportFields(server),
      ...this.#dataFaults.reportFields,
      ...this.#replayGuard.reportFields,
      ...this.#remoteApply.reportFields,
      ...(this.#commitProbe.hangs && { primaryCommitHangs: true }),
      sight: this.#peerProbe.reachability(this.#localState.primarySilentMs(monotonicMs())),
      unansweredMs: Math.round(this.#storeClient.msSinceLastConfirmation(monotonicMs())),
    };
  }

  #emit(kind: EventKind, message: string, inputs: UnsavedEvent['inputs'] = {}): void {
    const term = typeof inputs['term'] === 'number' ? inputs['term'] : (this.#storeClient.state?.rule?.term ?? null);
    this.#deps.onEvent({ atMs: Date.now(), kind, member: this.#options.member, term, message, inputs });
  }

  /**
   * Returns the time between observations.
   *
   * Observations add load to a busy machine, so a member uses a short interval only while it waits for its own server
   * to change. That is the case for:
   *
   * - a starting or suspended server;
   * - a new primary that routers may not use yet;
   * - a primary whose agent has just started an action or submitted a state change;
   * - a replica that has not yet found the end of its WAL.
   *
   * Unless the server is suspended, the short interval grows with the duration of the last observation, up to
   * `heartbeatMs`, so that the agent itself does not overload the machine.
   */
  #observeIntervalMs(): number {
    const { failover } = this.#options;
    const { heartbeatMs } = failover;
    if (this.#monitor.isSuspended) return SUSPENDED_INTERVAL_MS;
    if (this.#idleMode.isIdle) return heartbeatMs + this.#extraIdleWaitMs();
    if (!this.#isWaitingForServerChange()) {
      // Observe again at the moment when the primary's next replication message would be overdue. Only a new
      // observation can show whether that message has arrived.
      const overdueInMs =
        computePeerProbeTimings(failover).silenceThresholdMs - this.#primarySilenceAtLastObservationMs();
      return overdueInMs > 0 ? Math.min(heartbeatMs, overdueInMs) : heartbeatMs;
    }
    const wasJustPromoted =
      this.#storeClient.state?.rule?.established === false &&
      monotonicMs() - this.#executor.lastActionEndedAtMs < POST_PROMOTION_WINDOW_MS;
    return Math.min(
      Math.max(
        wasJustPromoted ? POST_PROMOTION_INTERVAL_MS : AWAITING_CHANGE_INTERVAL_MS,
        this.#monitor.observeDurationMs,
      ),
      heartbeatMs,
    );
  }

  /** Returns the extra delay before the next iteration in idle mode, or 0 outside idle mode. */
  #extraIdleWaitMs(): number {
    const { member, extraIdleIntervalMs } = this.#options;
    if (!this.#idleMode.isIdle) return 0;
    return this.#storeClient.state?.rule?.primary === member
      ? extraIdleIntervalMs.primary
      : extraIdleIntervalMs.replica;
  }

  /** Time between the walreceiver's last message from the primary and the start of the last observation. */
  #primarySilenceAtLastObservationMs(): number {
    return this.#localState.primarySilentMs(this.#monitor.validAsOfMs);
  }

  #isWaitingForServerChange(): boolean {
    const { member } = this.#options;
    const { state, changeSubmittedAtMs } = this.#storeClient;
    const server = this.#monitor.report();
    const isElectedPrimary = state?.rule?.primary === member;
    const isAwaitingConfirmation =
      isElectedPrimary &&
      !state?.standby &&
      (!state?.rule?.established || this.#localState.confirmedTerm !== state.rule.term);
    const hasRecentChange =
      isElectedPrimary &&
      monotonicMs() - Math.max(this.#lastActionStartedAtMs, changeSubmittedAtMs) < RECENT_CHANGE_WINDOW_MS;
    // A delayed replica may need its whole apply delay to reach the end of its WAL. No election waits for such a
    // replica, so a short interval is not needed.
    const isDelayed = this.#options.applyDelayMs > 0;
    const isWalEndUnknown =
      (server?.kind === 'starting' && !server.closed) ||
      (server?.kind === 'replica' && server.walEnd === null && !isDelayed);
    return isAwaitingConfirmation || hasRecentChange || isWalEndUnknown;
  }
}
