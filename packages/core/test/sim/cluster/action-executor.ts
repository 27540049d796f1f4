// Executes the actions that `decide` returns against the simulated server and store.

import type { ClusterState, MemberId, MemberOperation } from '../../../src/cluster/index.ts';
import {
  type AgentAction,
  type AgentDecision,
  doElectionAndCommitQuorumsOverlap,
  parseSyncQuorum,
} from '../../../src/failover/index.ts';
import type { SimAgent } from './agent.ts';
import { parseStandbyNames } from './postgres.ts';
import { walEndLsn } from './wal.ts';

const CAS_TIMEOUT_MS = 1500;

/** Executes an agent's actions. Each action takes virtual time, can fail, and can be interrupted. */
export class SimActionExecutor {
  readonly #agent: SimAgent;
  #swapping = false;
  /**
   * The expected revision of a compare-and-swap with an unknown outcome. It may still succeed while this is the newest
   * revision.
   */
  #unresolvedRevision: number | null = null;
  #promising = 0;
  #starting = false;
  #requestedNames: string | null = null;
  #token = 0;

  constructor(agent: SimAgent) {
    this.#agent = agent;
  }

  reset(): void {
    this.#swapping = false;
    // The previous agent process may have left a compare-and-swap in flight. It must be invalidated before any action
    // relies on the state.
    this.#unresolvedRevision = 0;
    this.#promising = 0;
    this.#starting = false;
    this.#requestedNames = null;
    this.#token++;
  }

  /** Called when the agent process exits. The operation that it was running stops. */
  abort(): void {
    this.#token++;
    this.#agent.operation = null;
  }

  onRevision(revision: number): void {
    if (this.#unresolvedRevision === 0) this.#unresolvedRevision = revision;
    else if (this.#unresolvedRevision !== null && revision > this.#unresolvedRevision) this.#unresolvedRevision = null;
  }

  /**
   * Called after each observation, to record the outcome of the last start and whether new synchronous names are in
   * force.
   */
  afterObservation(): void {
    const agent = this.#agent;
    const { postgres } = agent;
    if (this.#starting && postgres.process === 'up') {
      this.#starting = false;
      agent.repair = { attempts: 0, lastAttemptAtMs: agent.monotonicMs };
    } else if (this.#starting && postgres.process === 'down') {
      this.#starting = false;
      this.#recordRepairFailure();
    }
    const names = postgres.namesText;
    if (
      this.#requestedNames === names &&
      postgres.isPrimary &&
      !postgres.frozen &&
      postgres.namesInForce() &&
      agent.namesInForceSince?.names !== names
    )
      agent.namesInForceSince = { names, lsn: walEndLsn(postgres.wal) };
  }

  /** Returns true if the action was completed or started, and false if it is already in progress. */
  perform({ action, reason }: AgentDecision): boolean {
    const agent = this.#agent;
    if (action.kind === 'change-store') return this.#compareAndSwap(action.nextState, reason);
    if (action.kind === 'promise') return this.#promise(action.term);
    if (action.kind === 'fence') {
      agent.world.trace(agent.id, `fence: ${reason}`);
      this.#token++;
      agent.operation = null;
      agent.promotionNote = false;
      this.#starting = false;
      agent.postgres.kill(true);
      return true;
    }
    if (agent.operation !== null) return false;
    if (
      action.kind === 'set-synchronous-names' &&
      (this.#swapping || this.#unresolvedRevision !== null) &&
      agent.world.mutation.resolvesSwapFirst
    ) {
      if (!this.#swapping) this.#send(agent.state!);
      return true;
    }
    if (
      action.kind === 'set-synchronous-names' &&
      action.synchronousNames === agent.postgres.namesText &&
      this.#requestedNames === action.synchronousNames
    )
      return false;
    agent.world.trace(agent.id, `${action.kind}: ${reason}`);
    this.#begin(action);
    return true;
  }

  #begin(action: Exclude<AgentAction, { kind: 'change-store' | 'promise' | 'fence' }>): void {
    const agent = this.#agent;
    const { postgres, world } = agent;
    switch (action.kind) {
      case 'initdb':
        world.checks.runsInitdb(agent);
        return this.#runOperation({ kind: 'initdb' }, 300 * world.drawSlowdown(), () =>
          postgres.initialise(`sys-${agent.id}`),
        );
      case 'start-isolated':
        this.#starting = true;
        agent.xidTracker.onStart('replica');
        return postgres.start('replica', world.drawDurationMs(30, 400));
      case 'start-primary':
        this.#chooseNames(action.term, action.synchronousNames);
        this.#starting = true;
        agent.xidTracker.onStart('primary');
        return postgres.start('primary', world.drawDurationMs(30, postgres.crashed ? 2000 : 200));
      case 'isolate':
        return this.#runOperation({ kind: 'reconfiguring' }, world.drawDurationMs(5, 40), () => this.#isolate());
      case 'follow':
      case 'follow-source':
        return this.#runOperation({ kind: 'reconfiguring' }, world.drawDurationMs(5, 30), () => {
          if (postgres.process !== 'up' || postgres.role !== 'replica') return;
          postgres.upstream = action.host;
          postgres.followsAs = action.applicationName;
        });
      case 'promote':
        return this.#promote(action.timeline, action.synchronousNames);
      case 'set-synchronous-names':
        this.#requestedNames = action.synchronousNames;
        agent.namesInForceSince = null;
        return postgres.setNames(action.synchronousNames);
      case 'begin-confirm':
        if (!postgres.isPrimary || postgres.frozen) return;
        agent.open = {
          term: action.term,
          barrierLsn: walEndLsn(postgres.wal),
          confirmed: false,
          recordedAtWallMs: agent.wallMs,
        };
        agent.openIndex = postgres.wal.length;
        agent.xidTracker.onOpen();
        return agent.scheduleStep();
      case 'confirm':
        if (agent.open === null) return;
        agent.open = { ...agent.open, confirmed: true };
        world.checks.confirmed(agent);
        return agent.scheduleStep();
      case 'shutdown':
        return this.#shutdown(action.timeoutMs);
      case 'rejoin':
        return this.#rejoin(action.primary);
      case 'clone':
        if (action.primaryTimeline !== undefined) agent.world.checks.savesDivergedWal(agent);
        return this.#clone(action.from);
      case 'copy-source':
        return this.#rejoin(action.host);
      case 'slots':
        agent.slots = action.ensure;
        return agent.scheduleStep();
      case 'leave':
        postgres.shutdown(500);
        agent.left = true;
        return agent.crash();
      case 'alarm':
      // The simulator has no logical slots.
      case 'replace-logical-slots':
      case 'set-standby-slots':
        return;
      default:
        return action satisfies never;
    }
  }

  /**
   * Keeps the configured names if they belong to this term, because a state change with an unknown outcome may depend
   * on them.
   */
  #chooseNames(term: number, synchronous: string): void {
    const { postgres, state } = this.#agent;
    const configured = parseSyncQuorum(postgres.namesText, term);
    if (configured === null || !state?.rule || !doElectionAndCommitQuorumsOverlap(state.rule, configured))
      postgres.namesText = synchronous;
  }

  /** Runs a long operation, and calls `then` at its end unless it was interrupted. */
  #runOperation(operation: MemberOperation, durationMs: number, then: () => void): void {
    const agent = this.#agent;
    agent.operation = operation;
    const token = ++this.#token;
    const finish = (): void => {
      if (this.#token !== token) return;
      if (agent.frozen || agent.postgres.frozen || agent.postgres.disk === 'frozen') {
        agent.world.events.after(100, finish);
        return;
      }
      agent.operation = null;
      then();
      agent.scheduleStep();
    };
    agent.world.events.after(durationMs, finish);
  }

  /** Runs an operation until it is `done`. Kills the server after `timeoutMs`. */
  #runUntil(operation: MemberOperation, done: () => boolean, timeoutMs = Number.POSITIVE_INFINITY): void {
    const agent = this.#agent;
    agent.operation = operation;
    const token = ++this.#token;
    const untilMs = agent.world.now + timeoutMs;
    const poll = (): void => {
      if (this.#token !== token) return;
      if (agent.frozen || (!done() && agent.world.now < untilMs)) {
        agent.world.events.after(15, poll);
        return;
      }
      if (!done()) agent.postgres.kill(true);
      else if (operation.kind === 'promoting' && agent.postgres.isPrimary)
        agent.xidTracker.onPromoted(agent.world.mutation);
      agent.operation = null;
      agent.promotionNote = false;
      agent.scheduleStep();
    };
    poll();
  }

  /** As in the real agent, the timeout does not run while the server writes its shutdown checkpoint. */
  #shutdown(timeoutMs: number): void {
    const { postgres, world } = this.#agent;
    const checkpointMs = 100 * (world.drawSlowdown() - 1);
    postgres.shutdown(timeoutMs, checkpointMs);
    this.#runUntil({ kind: 'stopping' }, () => postgres.process === 'down', checkpointMs + timeoutMs + 500);
  }

  #isolate(): void {
    const { postgres } = this.#agent;
    if (postgres.process !== 'up') return;
    postgres.followsAs = null;
    postgres.upstream = null;
    postgres.receiver?.close(postgres.id);
  }

  #promote(timeline: number, names: string): void {
    const agent = this.#agent;
    const { postgres, world } = agent;
    const { generation } = postgres;
    agent.promotionNote = true;
    if (world.mutation.namesBeforePromotion) postgres.setNames(names);
    else {
      postgres.namesText = '';
      postgres.commitQuorum = parseStandbyNames('');
      world.events.after(800, () => postgres.setNames(names));
    }
    world.events.after(
      postgres.recoverFor(world.drawDurationMs(20, 200)) + postgres.promotionDelayMs,
      () => postgres.generation === generation && postgres.promote(timeline),
    );
    this.#runUntil({ kind: 'promoting' }, () => postgres.isPrimary || postgres.process === 'down');
  }

  #compareAndSwap(next: ClusterState, reason: string): boolean {
    const agent = this.#agent;
    if (this.#swapping) return false;
    agent.world.trace(agent.id, `store: ${reason}`);
    this.#send(this.#unresolvedRevision === null ? next : agent.state!);
    return true;
  }

  /**
   * Sends a compare-and-swap. While an earlier one is unresolved, callers send the current state unchanged: whichever
   * of the two arrives first invalidates the other.
   */
  #send(next: ClusterState): void {
    const agent = this.#agent;
    const expected = agent.revision;
    const { generation } = agent;
    let settled = false;
    this.#swapping = true;
    agent.world.store.request(
      agent.id,
      () => agent.world.store.compareAndSwap(agent.id, expected, next),
      response => {
        if (agent.generation !== generation || !agent.isRunning || settled) return;
        settled = true;
        this.#swapping = false;
        agent.receiveState(response.revision, response.state);
        agent.scheduleStep();
      },
    );
    agent.world.events.after(CAS_TIMEOUT_MS, () => {
      if (settled || agent.generation !== generation) return;
      settled = true;
      this.#swapping = false;
      if (agent.revision <= expected) this.#unresolvedRevision = expected;
      if (this.#unresolvedRevision !== null && agent.isRunning) this.#send(agent.state!);
    });
  }

  #promise(term: number): boolean {
    const agent = this.#agent;
    if (this.#promising >= term) return false;
    this.#promising = term;
    agent.world.trace(agent.id, `promise ${term}`);
    const { generation } = agent;
    const { events, mutation } = agent.world;
    const synced = (): void => {
      if (agent.generation !== generation) return;
      if (agent.frozen || agent.postgres.disk === 'frozen') {
        events.after(100, synced);
        return;
      }
      agent.durablePromise = Math.max(agent.durablePromise, term);
      agent.promised = Math.max(agent.promised, term);
      agent.scheduleStep();
    };
    if (mutation.syncsPromise)
      events.after(agent.postgres.disk === 'slow' ? 150 : agent.world.drawDurationMs(0.5, 8), synced);
    else {
      agent.promised = term;
      events.after(10_000, synced);
      agent.scheduleStep();
    }
    return true;
  }

  #recordRepairFailure(): void {
    const agent = this.#agent;
    agent.repair = { attempts: agent.repair.attempts + 1, lastAttemptAtMs: agent.monotonicMs };
  }

  #source(primary: MemberId): SimAgent['postgres'] | null {
    const { world, id } = this.#agent;
    if (this.#agent.state?.standby) return this.#copySource(primary);
    const source = world.servers.get(primary);
    return source?.alive && source.isPrimary && world.network.isConnected(id, primary) ? source : null;
  }

  /** A running replica can be cloned, too. */
  #copySource(from: MemberId): SimAgent['postgres'] | null {
    const { world, id } = this.#agent;
    const source = world.findServer(from);
    return source?.alive && source.data === 'whole' && world.network.isConnected(id, from) ? source : null;
  }

  #rejoin(primary: MemberId): void {
    const agent = this.#agent;
    const { postgres, world } = agent;
    if (this.#source(primary) === null) return this.#recordRepairFailure();
    world.checks.discardsData(agent, primary);
    postgres.kill(false);
    postgres.data = 'partial';
    this.#runOperation({ kind: 'rewinding' }, world.drawDurationMs(200, 1200), () => {
      const walMissing = world.random.chance(world.rewindFailureRate);
      if (walMissing || !this.#copy(this.#source(primary))) this.#recordRepairFailure();
      else agent.repair = { attempts: 0, lastAttemptAtMs: agent.monotonicMs };
    });
  }

  #clone(from: MemberId): void {
    const agent = this.#agent;
    const { postgres, world } = agent;
    if (this.#copySource(from) === null) return this.#recordRepairFailure();
    if (postgres.data === 'none') postgres.data = 'partial';
    else if (postgres.data === 'whole') world.checks.replacesData(agent, from);
    this.#runOperation({ kind: 'cloning', bytesDone: 0, bytesTotal: null }, world.drawDurationMs(300, 2500), () => {
      if (postgres.data === 'whole') postgres.kill(false);
      if (!this.#copy(this.#copySource(from))) this.#recordRepairFailure();
      else agent.repair = { attempts: 0, lastAttemptAtMs: agent.monotonicMs };
    });
    if (postgres.data === 'partial' && !world.mutation.hidesHalfClones)
      world.mutation.halfClone(postgres, world.servers.get(from)!);
  }

  #copy(source: SimAgent['postgres'] | null): boolean {
    if (source === null) return false;
    const { postgres } = this.#agent;
    postgres.data = 'whole';
    postgres.isDamaged = false;
    postgres.systemId = source.systemId;
    postgres.wal = source.wal.slice(0, source.flushed);
    postgres.flushed = postgres.wal.length;
    postgres.timeline = source.timeline;
    postgres.controlTimeline = source.timeline;
    postgres.history = source.history;
    postgres.crashed = false;
    postgres.cleanShutdown = false;
    return true;
  }
}
