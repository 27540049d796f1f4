// Executes the actions that `decideNextActions` returns for the local server: start, stream from another server,
// promote, fence (kill the server), clone and so on. The agent's loop starts an action and does not wait for it to
// finish.
//
// Two actions belong to the election protocol, in which each election has a number, called its term:
//
// - `promise` durably records that the member accepts no WAL from a primary of a lower term.
// - `confirm` records that enough synchronous standbys have flushed the WAL that a new primary had at its promotion or
//   start. Routers may use the primary only after that.

import { setTimeout as sleep } from 'node:timers/promises';
import {
  backoffMs,
  formatErrorWithDetail,
  getDueSequenceAdvance,
  type MemberOperation,
  parseReplicaApplicationName,
  pick,
  type SequenceAdvanceScope,
} from '@understudy/core/cluster';
import type { AgentAction, AgentDecision } from '@understudy/core/failover';
import { explainDeniedAccess, isDiskFullError } from '@understudy/os';
import { withConnection } from '@understudy/postgres/client';
import { toSynchronousStandbyNames, type Upstream } from '@understudy/postgres/config';
import { initializeDataDirectory } from '@understudy/postgres/datadir';
import {
  advanceLogicalSlots,
  ensureSlot,
  findUnloggedRelations,
  type ServerStartRole,
  sourceServerEndpoint,
} from '@understudy/postgres/instance';
import { isUnreadableData } from '../monitoring/server-monitor.ts';
import type { ActionContext } from './context.ts';
import { describeFailedAction } from './failure-message.ts';
import { replaceDataWithClone, resyncFromSourceCluster, rewindOrClone } from './repair.ts';
import { dropSlotsBeforePromotion, replaceLogicalSlots } from './replace-logical-slots.ts';
import { SequenceAdvance } from './sequence-advance.ts';

/** Timeout for short calls to a server, such as changing a setting or creating a slot. */
const SETTINGS_TIMEOUT_MS = 3000;
/** A server is killed if it makes no progress for this long while its walreceiver is being stopped. */
const ISOLATE_TIMEOUT_MS = 10_000;
const ADVANCE_SLOTS_TIMEOUT_MS = 1000;
const VIEW_CHECK_INTERVAL_MS = 5;
const CHECKPOINT_TIMEOUT_MS = 300_000;
/** A failed action is retried with exponential backoff between these bounds. */
const MIN_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 5000;
/** The timeouts of an action double with each consecutive failure, up to this factor. */
const MAX_TIMEOUT_FACTOR = 16;

type LocalAction = Exclude<AgentAction, { kind: 'change-store' | 'alarm' }>;
/** An action that changes the server and therefore takes time. */
type ServerAction = Exclude<LocalAction, { kind: 'promise' | 'begin-confirm' | 'confirm' }>;
type RepairAction = Extract<AgentAction, { kind: 'clone' | 'copy-source' | 'rejoin' }>;

/** Executes actions on the local server. Only one slow operation runs at a time, and only a fence may interrupt it. */
export class ActionExecutor {
  readonly #context: ActionContext;
  #operation: MemberOperation | null = null;
  #abortController: AbortController | null = null;
  readonly #failures = new Map<AgentAction['kind'], { readonly count: number; readonly retryAtMs: number }>();
  /** Multiplies the timeouts of the running action. */
  #timeoutFactor = 1;
  #runningAction: Promise<void> | null = null;
  #runningFence: Promise<void> | null = null;
  #lastActionEndedAtMs = Number.NEGATIVE_INFINITY;
  #isPromising = false;
  #promisedAtMs = Number.NEGATIVE_INFINITY;

  constructor(context: ActionContext) {
    this.#context = context;
  }

  /** The slow operation in progress, or null. */
  get operation(): MemberOperation | null {
    return this.#operation;
  }

  /** When the last action ended (monotonic clock). Observations from before that time are out of date. */
  get lastActionEndedAtMs(): number {
    return this.#lastActionEndedAtMs;
  }

  /** When the last promise became durable (monotonic clock). */
  get promisedAtMs(): number {
    return this.#promisedAtMs;
  }

  get busy(): boolean {
    return this.#runningAction !== null || this.#runningFence !== null;
  }

  /** True during the backoff after a failed action of this kind, and while a promise or fence is already running. */
  mustWait(kind: AgentAction['kind']): boolean {
    if ((kind === 'promise' && this.#isPromising) || (kind === 'fence' && this.#runningFence !== null)) return true;
    return this.#context.now() < (this.#failures.get(kind)?.retryAtMs ?? 0);
  }

  /**
   * Executes an action and resolves when the action has succeeded or failed. A failure is emitted as an event instead
   * of being thrown. While an action that changes the server is running, further such actions are skipped, except for a
   * fence.
   */
  async execute(action: LocalAction, reason: string, inputs: AgentDecision['inputs']): Promise<void> {
    switch (action.kind) {
      case 'promise':
        return await this.#promiseTerm(action.term, reason, inputs);
      case 'begin-confirm':
        return this.#beginPrimaryConfirmation(action.term);
      case 'confirm':
        return this.#confirmPrimary(action.term, reason, inputs);
      case 'fence':
        return await this.#fence(action, reason, inputs);
      default:
        if (!this.busy) await this.#runExclusively(action, reason, inputs);
    }
  }

  /** Aborts the running operation and fences the server. */
  async #fence(
    action: Extract<AgentAction, { kind: 'fence' }>,
    reason: string,
    inputs: AgentDecision['inputs'],
  ): Promise<void> {
    this.#runningFence ??= this.abort()
      .then(() => this.#runExclusively(action, reason, inputs))
      .finally(() => {
        this.#runningFence = null;
      });
    await this.#runningFence;
  }

  async #runExclusively(action: ServerAction, reason: string, inputs: AgentDecision['inputs']): Promise<void> {
    this.#runningAction = this.#run(action, reason, inputs).finally(() => {
      this.#runningAction = null;
    });
    await this.#runningAction;
  }

  /** Aborts the running operation and waits until it has ended. */
  async abort(): Promise<void> {
    this.#abortController?.abort();
    await this.#runningAction;
  }

  async #run(action: ServerAction, reason: string, inputs: AgentDecision['inputs']): Promise<void> {
    const { now, log } = this.#context;
    const startMs = now();
    this.#operation = REPORTED_OPERATIONS[action.kind] ?? { kind: 'reconfiguring' };
    this.#timeoutFactor = Math.min(MAX_TIMEOUT_FACTOR, 2 ** (this.#failures.get(action.kind)?.count ?? 0));
    this.#abortController = new AbortController();
    try {
      const { signal } = this.#abortController;
      await this.#retryIfDiskFull(() => this.#apply(action, reason, inputs, signal));
      log(`${action.kind} took ${Math.round(now() - startMs)} ms: ${reason}`);
      this.#failures.delete(action.kind);
    } catch (error) {
      this.#recordFailure(action, error);
    }
    this.#lastActionEndedAtMs = now();
    try {
      // Observe the server before this action counts as finished, so that the next decision is based on the action's
      // result.
      await this.#context.monitor.observeAfterChange();
    } catch (error) {
      // Unreadable data has its own alarm, and does not mean that the action has failed.
      if (!isUnreadableData(error)) this.#recordFailure(action, error);
    } finally {
      this.#operation = null;
      this.#abortController = null;
    }
  }

  async #promiseTerm(term: number, reason: string, inputs: AgentDecision['inputs']): Promise<void> {
    this.#isPromising = true;
    try {
      await this.#retryIfDiskFull(() => this.#context.termPromiseFile.promiseTerm(term));
      this.#promisedAtMs = this.#context.now();
      this.#failures.delete('promise');
      this.#context.emit('promised', reason, { ...inputs, term });
    } catch (error) {
      this.#recordFailure({ kind: 'promise', term }, error);
    } finally {
      this.#isPromising = false;
    }
  }

  /** Runs `work`. After a disk-full error, frees the reserved disk space and runs it once more. */
  async #retryIfDiskFull(work: () => Promise<void>): Promise<void> {
    await work().catch(async (error: unknown) => {
      if (!isDiskFullError(error)) throw error;
      await this.#context.server.disk.freeReservedSpace();
      await work();
    });
  }

  #recordFailure(action: AgentAction, cause: unknown): void {
    const { localState, now, emit, member, server, dataFaults } = this.#context;
    const error = explainDeniedAccess(cause as Error, server.spec.paths.memberDirectory);
    if (action.kind === 'start-isolated') dataFaults.recordFailedStart(error);
    const count = (this.#failures.get(action.kind)?.count ?? 0) + 1;
    this.#failures.set(action.kind, {
      count,
      retryAtMs: now() + backoffMs(count - 1, MIN_BACKOFF_MS, MAX_BACKOFF_MS),
    });
    if (REPAIR_ACTIONS.has(action.kind)) localState.recordRepairOutcome('failed', now());
    if (REPAIR_ACTIONS.has(action.kind) || action.kind === 'initdb')
      localState.recordFailureMessage(formatErrorWithDetail(error));
    const message = describeFailedAction(action.kind, member, error);
    emit(action.kind === 'clone' || action.kind === 'copy-source' ? 'clone-failed' : 'action-failed', message, {
      failed: action.kind,
    });
  }

  get #dueSequenceAdvance(): SequenceAdvanceScope | null {
    const rule = this.#context.clusterState()?.rule;
    return rule ? getDueSequenceAdvance(rule) : null;
  }

  get #callTimeoutMs(): number {
    return SETTINGS_TIMEOUT_MS * this.#timeoutFactor;
  }

  async #apply(
    action: ServerAction,
    reason: string,
    inputs: AgentDecision['inputs'],
    signal: AbortSignal,
  ): Promise<void> {
    const { server, emit, member } = this.#context;
    switch (action.kind) {
      case 'initdb':
        await initializeDataDirectory({ ...server.spec, signal });
        return;
      case 'start-isolated':
        await this.#start({ role: 'replica', upstream: null });
        return;
      case 'start-primary':
        await this.#startPrimary(action);
        return;
      case 'isolate':
        await this.#stopReceivingWal(signal);
        return;
      case 'follow':
        await this.#streamFrom({ ...pick(action, 'host', 'port', 'applicationName'), slotName: action.slot });
        emit('following', reason, inputs);
        return;
      case 'promote':
        await this.#promote(action, signal);
        emit('primary-promoted', reason, { ...inputs, term: action.term, timeline: action.timeline });
        return;
      case 'set-synchronous-names':
        await server.setSynchronousNames(toSynchronousStandbyNames(action.synchronousNames), this.#callTimeoutMs);
        return;
      case 'fence': {
        const killed = await server.fence();
        emit('server-fenced', `Understudy killed PostgreSQL on ${member}. ${reason}`, { ...inputs, killed });
        return;
      }
      case 'shutdown': {
        const unlogged = action.unlessUnloggedData ? await findUnloggedRelations(server.endpoint) : null;
        if (unlogged !== null) return this.#context.localState.recordUnloggedData(unlogged);
        this.#context.localState.sequenceAdvance?.abort();
        await server.stop(action.timeoutMs);
        return;
      }
      case 'clone':
      case 'copy-source':
      case 'rejoin':
        return await this.#repair(action, reason, signal);
      case 'follow-source':
        await this.#streamFromSourceCluster(action);
        emit('source-changed', reason, inputs);
        return;
      case 'slots':
        for (const name of action.ensure) await server.ensureSlot(name, this.#callTimeoutMs);
        for (const name of action.drop) await server.dropSlot(name, this.#callTimeoutMs);
        return;
      case 'replace-logical-slots':
        emit('decision', reason, inputs);
        await replaceLogicalSlots(this.#context, action);
        return;
      case 'set-standby-slots':
        await server.setAsyncStandbySlots(action.slots);
        return;
      case 'leave':
        await server.stop(10_000);
        emit('decision', `PostgreSQL on ${member} was shut down, because ${member} is being removed from the cluster.`);
        this.#context.onLeftCluster();
        return;
      default:
        action satisfies never;
    }
  }

  async #start(startRole: ServerStartRole): Promise<void> {
    const { server, monitor, localState } = this.#context;
    await this.#useInstalledBinaries();
    await this.#context.settingsRollback.prepareStart();
    await server.start(startRole);
    monitor.reset();
    localState.resetPostmasterState();
    localState.recordStart(startRole.role);
    await this.#context.dataFaults.readWrongCopy();
  }

  /**
   * Switches to the currently installed binaries, unless their major version differs from that of the data directory.
   * In that case the agent keeps using the previous binaries, even though they may have been uninstalled.
   */
  async #useInstalledBinaries(): Promise<void> {
    const { server, binaries, log } = this.#context;
    await binaries.refresh().catch((error: Error) => log(`the installed programs cannot be used: ${error.message}`));
    if (binaries.provider.version.major === server.spec.provider.version.major) server.setProvider(binaries.provider);
  }

  async #repair(action: RepairAction, reason: string, signal: AbortSignal): Promise<void> {
    const context = this.#context;
    const request = { ...action, reason, timeoutFactor: this.#timeoutFactor };
    // The next heartbeat publishes it. Waking the agent for each block would take a large part of a clone's CPU time.
    const onProgress = (operation: MemberOperation): void => void (this.#operation = operation);
    if (request.kind === 'clone') await replaceDataWithClone(context, request, signal, onProgress);
    else if (request.kind === 'rejoin') await rewindOrClone(context, request, signal, onProgress);
    else await resyncFromSourceCluster(context, request, signal, onProgress);
    context.localState.recordRepairOutcome('done', context.now());
  }

  /**
   * Stops the server from receiving WAL. A member may vote in an election only after it has stopped receiving WAL. If
   * the agent cannot confirm that the walreceiver has exited, it therefore kills the whole server.
   */
  async #stopReceivingWal(signal: AbortSignal): Promise<void> {
    const { server, emit, log } = this.#context;
    try {
      await server.stopReceivingWal(ISOLATE_TIMEOUT_MS, signal);
      // Resume replay in case it was paused. A replica finds the end of its WAL only by replaying all of it, and cannot
      // be elected until then.
      await server.resumeReplay(SETTINGS_TIMEOUT_MS).catch((error: Error) => log(`replay is paused: ${error.message}`));
    } catch (error) {
      // The server has exited, or the caller of `abort` is about to stop it.
      if (signal.aborted || server.pid === null) return;
      const killed = await server.fence();
      emit(
        'server-fenced',
        `Understudy killed PostgreSQL on ${this.#context.member}. It had to stop streaming from the old primary, and its walreceiver could not be stopped: ${(error as Error).message}.`,
        { killed },
      );
    }
  }

  /**
   * Records the LSN that the synchronous standbys must flush before routers may use this primary. The LSN is the flush
   * position at which the server was first observed as a primary, because clients will be able to read all data up to
   * that position. Later commits are already safe: `synchronous_standby_names` is in effect, so they wait for the
   * standbys.
   *
   * If the server was restarted, this method also starts `#recordRestartBoundary` in the background. An advance of the
   * sequences that a restart of the server or the agent has interrupted starts again.
   */
  #beginPrimaryConfirmation(term: number): void {
    const { monitor, localState } = this.#context;
    const observation = monitor.observation;
    const scope = this.#dueSequenceAdvance;
    if (scope !== null) localState.sequenceAdvance ??= new SequenceAdvance(this.#context, scope, Promise.resolve());
    if (observation?.kind === 'primary') localState.recordStartupBarrier(term, observation.flushLsn, Date.now());
    if (localState.previousPostmasterStartedAtMs !== null)
      void this.#recordRestartBoundary(localState.previousPostmasterStartedAtMs);
  }

  /**
   * Reads and records the first transaction ID that the server assigns after its restart. Routers use this boundary to
   * determine the status of commits that were in flight when the previous postmaster exited. If the boundary cannot be
   * read, the status of those commits stays unknown.
   */
  async #recordRestartBoundary(previousStartedAtMs: number): Promise<void> {
    const { server, localState } = this.#context;
    const xidBoundary = await server.readFirstXidAfterStart(SETTINGS_TIMEOUT_MS).catch(() => null);
    if (xidBoundary !== null && localState.previousPostmasterStartedAtMs === previousStartedAtMs)
      localState.restart = { before: previousStartedAtMs, xidBoundary };
  }

  #confirmPrimary(term: number, reason: string, inputs: AgentDecision['inputs']): void {
    const { localState, emit } = this.#context;
    localState.recordPrimaryConfirmed(term);
    emit('primary-confirmed', reason, { ...inputs, term });
    this.#requestCheckpoint();
  }

  /**
   * Promotes the server.
   *
   * Before the promotion, `synchronous_standby_names` has a value that no standby can satisfy. The real value is set
   * during the promotion, and each PostgreSQL process loads it at its own pace. A process cannot acknowledge a commit
   * until it has loaded the real value.
   *
   * If the promotion fails or is aborted, the server is killed, because the promotion could still take effect at any
   * later time. There is no timeout here: `decideNextActions` aborts a promotion that makes no progress.
   */
  async #promote(
    { term, timeline, synchronousNames, advanceSlots, dropIfLeftOver }: Extract<AgentAction, { kind: 'promote' }>,
    signal: AbortSignal,
  ): Promise<void> {
    const { server, promotionMarker, localState } = this.#context;
    const { synchronousNames: currentNames } = await server.readReplicationSettings();
    if (currentNames.kind !== 'blocked') await server.setSynchronousNames({ kind: 'blocked' }, this.#callTimeoutMs);
    if (dropIfLeftOver) await dropSlotsBeforePromotion(this.#context, dropIfLeftOver);
    await promotionMarker.write(term);
    const promoted = server.promote(timeline, signal);
    localState.recordPromotion(new SequenceAdvance(this.#context, this.#dueSequenceAdvance ?? 'all', promoted));
    try {
      // The slots are advanced first, because a consumer cannot use a slot while it is being advanced. A failure only
      // means that a consumer receives some changes twice.
      if (advanceSlots) {
        await promoted;
        await advanceLogicalSlots(server.endpoint, advanceSlots, ADVANCE_SLOTS_TIMEOUT_MS).catch((error: Error) =>
          this.#context.emit(
            'action-failed',
            `The logical replication slots could not be advanced, so their consumers may receive some changes twice: ${error.message}`,
          ),
        );
      }
      const [{ xidBoundary }] = await Promise.all([promoted, this.#allowCommits(synchronousNames, promoted, signal)]);
      localState.xidBoundary = xidBoundary;
    } catch (error) {
      await server.fence();
      await promotionMarker.remove();
      throw error;
    }
    await promotionMarker.remove();
  }

  /** Sets the real synchronous standbys as soon as no router can read from the replaced primary. */
  async #allowCommits(synchronousNames: string, promoted: Promise<unknown>, signal: AbortSignal): Promise<void> {
    const { server, mayOldPrimaryServeReads } = this.#context;
    while (mayOldPrimaryServeReads()) await Promise.all([promoted, sleep(VIEW_CHECK_INTERVAL_MS, null, { signal })]);
    await server.setSynchronousNamesNoWait(toSynchronousStandbyNames(synchronousNames));
  }

  /**
   * Starts the server as the primary, with the `synchronous_standby_names` under which its last commits were
   * acknowledged.
   *
   * If the configuration file already names synchronous standbys of the current term, the file's value is used. The
   * value in the action comes from the stored cluster state and may be out of date, because a standby is removed from
   * PostgreSQL's setting before it is removed from the cluster state.
   */
  async #startPrimary({ term, synchronousNames }: Extract<AgentAction, { kind: 'start-primary' }>): Promise<void> {
    const { synchronousNames: configuredNames } = await this.#context.server.readReplicationSettings();
    const isFromThisTerm =
      configuredNames.kind === 'quorum' &&
      configuredNames.names.every(name => parseReplicaApplicationName(name)?.term === term);
    await this.#start({
      role: 'primary',
      synchronousNames: isFromThisTerm ? configuredNames : toSynchronousStandbyNames(synchronousNames),
    });
  }

  /**
   * Requests a checkpoint in the background.
   *
   * After a fast promotion, pg_control stays on the old timeline until the next checkpoint, which PostgreSQL spreads
   * over minutes. A rewind, a restart and the inspection of a stopped server all rely on pg_control. The agent requests
   * the checkpoint only after the primary has been confirmed, because an earlier checkpoint would slow down the first
   * commits.
   */
  #requestCheckpoint(): void {
    const { server, emit } = this.#context;
    server
      .checkpoint(CHECKPOINT_TIMEOUT_MS)
      .catch((error: Error) =>
        emit('action-failed', `The checkpoint on the new primary ${this.#context.member} failed: ${error.message}`),
      );
  }

  /**
   * Streams from the source cluster, which is the external cluster that a standby cluster replicates. The slot is
   * created first, so that the source cluster retains all WAL from this point on.
   */
  async #streamFromSourceCluster({
    host,
    port,
    source,
    applicationName,
    slot,
  }: Extract<AgentAction, { kind: 'follow-source' }>): Promise<void> {
    const endpoint = sourceServerEndpoint(this.#context.server.spec, source, { host, port });
    await withConnection(endpoint, { timeoutMs: this.#callTimeoutMs }, connection => ensureSlot(connection, slot));
    await this.#streamFrom({ host, port, applicationName, slotName: slot, source });
  }

  async #streamFrom(upstream: Upstream): Promise<void> {
    const { server } = this.#context;
    if (server.pid === null) await this.#start({ role: 'replica', upstream });
    else await server.streamFrom(upstream, this.#callTimeoutMs);
  }
}

/** The operation that the member's report shows while an action runs. Other actions show as `reconfiguring`. */
const REPORTED_OPERATIONS: Readonly<Partial<Record<ServerAction['kind'], MemberOperation>>> = {
  initdb: { kind: 'initdb' },
  'start-isolated': { kind: 'starting' },
  'start-primary': { kind: 'starting' },
  promote: { kind: 'promoting' },
  clone: { kind: 'cloning', bytesDone: 0, bytesTotal: null },
  'copy-source': { kind: 'cloning', bytesDone: 0, bytesTotal: null },
  rejoin: { kind: 'rewinding' },
  fence: { kind: 'stopping' },
  shutdown: { kind: 'stopping' },
  'replace-logical-slots': { kind: 'stopping' },
  leave: { kind: 'stopping' },
};

const REPAIR_ACTIONS: ReadonlySet<AgentAction['kind']> = new Set([
  'clone',
  'copy-source',
  'rejoin',
  'follow',
  'start-isolated',
  'start-primary',
]);
