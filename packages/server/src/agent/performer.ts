// Executes the actions that `decide` returns for the local server: start, follow, promote, fence, clone and so on. The agent's loop starts an action and does not wait for it.

import { type Operation, parseStreamName } from '@understudy/core/cluster';
import type { Action, Decision } from '@understudy/core/failover';
import {
  ensureSlot,
  initialize,
  isFullError,
  PostgresError,
  type StartAs,
  sourceEndpoint,
  type Upstream,
  withConnection,
} from '../postgres/index.ts';
import type { PerformerContext } from './context.ts';
import { toSynchronousNames } from './names.ts';
import { copySource, rejoin, replaceByClone } from './repair.ts';
import { requireSurvival } from './survival.ts';

const SETTINGS_DEADLINE_MS = 3000;
const RELEASE_DEADLINE_MS = 30_000;
const PROMOTE_DEADLINE_MS = 10_000;
const CHECKPOINT_DEADLINE_MS = 300_000;
/** A failed action is retried with exponential backoff between these bounds. */
const FIRST_RETRY_MS = 100;
const LAST_RETRY_MS = 5000;

type LocalAction = Exclude<Action, { kind: 'change-store' | 'alarm' }>;
/** An action that changes the server and therefore takes time. */
type ServerAction = Exclude<LocalAction, { kind: 'promise' | 'begin-confirm' | 'confirm' }>;

/** Executes actions on the local server. Only one slow operation runs at a time, and only a fence may interrupt it. */
export class Performer {
  readonly #context: PerformerContext;
  #operation: Operation | null = null;
  #abort: AbortController | null = null;
  readonly #failures = new Map<Action['kind'], { readonly count: number; readonly untilMs: number }>();
  #running: Promise<void> | null = null;
  #fencing: Promise<void> | null = null;
  #endedAtMs = Number.NEGATIVE_INFINITY;

  constructor(context: PerformerContext) {
    this.#context = context;
  }

  /** The slow operation in progress, or null. */
  get operation(): Operation | null {
    return this.#operation;
  }

  /** When the last action ended (monotonic clock). Observations from before that time are out of date. */
  get endedAtMs(): number {
    return this.#endedAtMs;
  }

  get busy(): boolean {
    return this.#running !== null || this.#fencing !== null;
  }

  /** True if an action of this kind failed recently and its backoff has not expired. */
  isTooSoon(kind: Action['kind']): boolean {
    return this.#context.now() < (this.#failures.get(kind)?.untilMs ?? 0);
  }

  /** Executes an action and resolves when it has succeeded or failed. A failure is emitted as an event instead of being thrown. Server actions other than a fence are skipped while another one is running. */
  async perform(action: LocalAction, reason: string, inputs: Decision['inputs']): Promise<void> {
    switch (action.kind) {
      case 'promise':
        return this.#promise(action.term, reason, inputs);
      case 'begin-confirm':
        return this.#beginConfirm(action.term);
      case 'confirm':
        return this.#confirm(action.term, reason, inputs);
      case 'fence':
        return await this.#fence(action, reason, inputs);
      default:
        if (!this.busy) await this.#begin(action, reason, inputs);
    }
  }

  /**
   * Aborts the running operation and fences the server.
   *
   * `decide` returns the fence again after every observation, so repeated calls join the fence in progress. If they resolved at once, the agent would wake and decide again in a tight loop, and the event that completes the fence would never be processed.
   */
  async #fence(action: Extract<Action, { kind: 'fence' }>, reason: string, inputs: Decision['inputs']): Promise<void> {
    this.#fencing ??= this.abort()
      .then(() => this.#begin(action, reason, inputs))
      .finally(() => {
        this.#fencing = null;
      });
    await this.#fencing;
  }

  async #begin(action: ServerAction, reason: string, inputs: Decision['inputs']): Promise<void> {
    this.#running = this.#run(action, reason, inputs).finally(() => {
      this.#running = null;
    });
    await this.#running;
  }

  /** Aborts the running operation and waits until it has ended. */
  async abort(): Promise<void> {
    this.#abort?.abort();
    await this.#running;
  }

  async #run(action: ServerAction, reason: string, inputs: Decision['inputs']): Promise<void> {
    const { now, log } = this.#context;
    const beganAtMs = now();
    this.#operation = operationOf(action);
    this.#abort = new AbortController();
    try {
      const { signal } = this.#abort;
      await this.#do(action, reason, inputs, signal).catch(async (error: unknown) => {
        this.#makeRoom(error);
        await this.#do(action, reason, inputs, signal);
      });
      log(`${action.kind} took ${Math.round(now() - beganAtMs)} ms: ${reason}`);
      this.#failures.delete(action.kind);
    } catch (error) {
      this.#failed(action, error);
    }
    this.#endedAtMs = now();
    try {
      // No other decision may be made until the result of the action has been observed.
      await this.#context.watcher.lookAnew();
    } catch (error) {
      this.#failed(action, error);
    } finally {
      this.#operation = null;
      this.#abort = null;
    }
  }

  #promise(term: number, reason: string, inputs: Decision['inputs']): void {
    try {
      try {
        this.#context.promises.promise(term);
      } catch (error) {
        this.#makeRoom(error);
        this.#context.promises.promise(term);
      }
      this.#failures.delete('promise');
      this.#context.say('promised', reason, { ...inputs, term });
    } catch (error) {
      this.#failed({ kind: 'promise', term }, error);
    }
  }

  /** Frees the reserved disk space after a disk-full error, so that the caller can retry once. Rethrows any other error. */
  #makeRoom(error: unknown): void {
    if (!isFullError(error)) throw error;
    this.#context.server.yieldReserve();
  }

  #failed(action: Action, error: unknown): void {
    const { facts, now, say, member } = this.#context;
    const count = (this.#failures.get(action.kind)?.count ?? 0) + 1;
    this.#failures.set(action.kind, { count, untilMs: now() + Math.min(LAST_RETRY_MS, FIRST_RETRY_MS * 2 ** Math.min(count - 1, 10)) });
    if (isRepair(action)) facts.noteRepair('failed', now());
    const detail = error instanceof PostgresError && error.detail ? `: ${error.detail.trim().split('\n').slice(-3).join(' | ')}` : '';
    const message = `${member}: ${action.kind} failed: ${(error as Error).message}${detail}`;
    say(action.kind === 'clone' || action.kind === 'copy-source' ? 'clone-failed' : 'decision', message, { failed: action.kind });
  }

  async #do(action: ServerAction, reason: string, inputs: Decision['inputs'], signal: AbortSignal): Promise<void> {
    const { server, facts, say, member } = this.#context;
    switch (action.kind) {
      case 'initdb':
        await initialize({ ...server.spec, signal });
        return;
      case 'start-isolated':
        await this.#start({ role: 'replica', upstream: null });
        return;
      case 'start-primary':
        await this.#startPrimary(action);
        return;
      case 'isolate':
        await this.#isolate();
        return;
      case 'follow':
        await this.#follow(action);
        say('following', reason, inputs);
        return;
      case 'promote':
        await this.#promote(action);
        say('primary-promoted', reason, { ...inputs, term: action.term, timeline: action.timeline });
        return;
      case 'set-synchronous-names':
        await server.setSynchronousNames(toSynchronousNames(action.synchronousNames), SETTINGS_DEADLINE_MS);
        return;
      case 'fence': {
        const killed = await server.fence();
        say('server-fenced', reason, { ...inputs, killed });
        return;
      }
      case 'shutdown':
        await server.stop(action.deadlineMs);
        return;
      case 'clone':
        await replaceByClone(this.#context, action, signal, operation => this.#progress(operation));
        facts.noteRepair('done', this.#context.now());
        return;
      case 'follow-source':
        await this.#followSource(action);
        say('source-changed', reason, inputs);
        return;
      case 'copy-source':
        await copySource(this.#context, action, signal, operation => this.#progress(operation));
        facts.noteRepair('done', this.#context.now());
        return;
      case 'rejoin':
        await rejoin(this.#context, action, signal, operation => this.#progress(operation));
        facts.noteRepair('done', this.#context.now());
        return;
      case 'slots':
        for (const name of action.ensure) await server.ensureSlot(name, SETTINGS_DEADLINE_MS);
        for (const name of action.drop) await server.dropSlot(name, SETTINGS_DEADLINE_MS);
        return;
      case 'release':
        await requireSurvival(server.pid);
        await server.release(RELEASE_DEADLINE_MS);
        facts.noteReleased();
        return;
      case 'end-release':
        await server.forget();
        this.#context.onReleased();
        return;
      case 'leave':
        await server.stop(10_000);
        say('decision', `${member} has left the cluster.`);
        this.#context.onLeft();
        return;
      default:
        action satisfies never;
    }
  }

  async #start(as: StartAs): Promise<void> {
    const { server, watcher, facts } = this.#context;
    await this.#takeInstalledPrograms();
    await server.start(as);
    watcher.reset();
    facts.noteServerLife();
    facts.noteStart(as.role);
  }

  /** Switches to the currently installed binaries, unless their major version differs from that of the data. In that case the previous binaries are tried, even though they may have been removed. */
  async #takeInstalledPrograms(): Promise<void> {
    const { server, programs, log } = this.#context;
    await programs.look().catch((error: Error) => log(`the installed programs cannot be used: ${error.message}`));
    if (programs.provider.version.major === server.spec.provider.version.major) server.useProvider(programs.provider);
  }

  #progress(operation: Operation): void {
    this.#operation = operation;
    this.#context.onProgress();
  }

  /** Stops the server from receiving WAL. If the walreceiver cannot be confirmed to have exited, the whole server is killed, because the member may vote only once it receives no more WAL. */
  async #isolate(): Promise<void> {
    const { server, say, log } = this.#context;
    try {
      await server.isolate(SETTINGS_DEADLINE_MS);
      // Replay must run, because a member that does not know where its WAL ends cannot be elected.
      await server.resumeReplay(SETTINGS_DEADLINE_MS).catch((error: Error) => log(`replay is paused: ${error.message}`));
    } catch (error) {
      const killed = await server.fence();
      say(
        'server-fenced',
        `The agent could not confirm that it had stopped receiving WAL (${(error as Error).message}), so it was killed.`,
        { killed },
      );
    }
  }

  /** Records the barrier that replicas must reach before this primary opens: everything that it had flushed when it was first observed as a primary, since clients could read that data. Later commits wait for the replicas anyway, because `synchronous_standby_names` has been in effect since then. */
  #beginConfirm(term: number): void {
    const { watcher, facts } = this.#context;
    const seen = watcher.observation;
    if (seen?.kind === 'primary') facts.noteOpen(term, seen.flushLsn, Date.now());
    if (facts.endedLife !== null) void this.#noteRestart(facts.endedLife);
  }

  /** Records the transaction ID boundary of this restart, which resolves commits that were in flight when the previous postmaster exited. If it cannot be read, their status stays unknown. */
  async #noteRestart(before: number): Promise<void> {
    const { server, facts } = this.#context;
    const xidBoundary = await server.xidBoundaryOfStart(SETTINGS_DEADLINE_MS).catch(() => null);
    if (xidBoundary !== null && facts.endedLife === before) facts.restart = { before, xidBoundary };
  }

  #confirm(term: number, reason: string, inputs: Decision['inputs']): void {
    const { facts, say } = this.#context;
    facts.noteConfirmed(term);
    say('primary-confirmed', reason, { ...inputs, term });
    this.#checkpoint();
  }

  /**
   * Promotes the server.
   *
   * The server has run with an unsatisfiable `synchronous_standby_names` since it started, so it cannot acknowledge a commit until the rule's names take effect. PostgreSQL loads those during the promotion, each process at its own pace. A promotion that times out could still take effect at any later time, so the server is fenced in that case.
   */
  async #promote({ term, timeline, synchronousNames }: Extract<Action, { kind: 'promote' }>): Promise<void> {
    const { server, note, facts } = this.#context;
    const { synchronousNames: before } = await server.replicationSettings();
    if (before.kind !== 'blocked') await server.setSynchronousNames({ kind: 'blocked' }, SETTINGS_DEADLINE_MS);
    note.write(term);
    const promoted = server.promote(timeline, PROMOTE_DEADLINE_MS);
    // Advancing the sequences runs in the background.
    server
      .skipNumbers(promoted, PROMOTE_DEADLINE_MS)
      .catch((error: Error) => this.#context.log(`sequences could not skip numbers after the promotion: ${error.message}`));
    try {
      const [{ xidBoundary }] = await Promise.all([promoted, server.requestSynchronousNames(toSynchronousNames(synchronousNames))]);
      facts.xidBoundary = xidBoundary;
    } catch (error) {
      await server.fence();
      note.remove();
      throw error;
    }
    note.remove();
  }

  /** Starts the server as the primary. If its configuration has synchronous standby names of this term, they are kept. The store may lag behind them (a cohort is shrunk in PostgreSQL first), and the last acknowledged commits depend on the names that were in effect when the server stopped. */
  async #startPrimary({ term, synchronousNames }: Extract<Action, { kind: 'start-primary' }>): Promise<void> {
    const { synchronousNames: last } = await this.#context.server.replicationSettings();
    const isOfTerm = last.kind === 'quorum' && last.names.every(name => parseStreamName(name)?.term === term);
    await this.#start({ role: 'primary', synchronousNames: isOfTerm ? last : toSynchronousNames(synchronousNames) });
  }

  /**
   * Requests a checkpoint in the background.
   *
   * After a fast promotion, pg_control stays on the old timeline until the next checkpoint, which PostgreSQL spreads over minutes. A rewind, a restart and the inspection of a stopped server all rely on pg_control. The checkpoint is requested only once the primary is open, because it would slow down the first commits.
   */
  #checkpoint(): void {
    const { server, say } = this.#context;
    server
      .checkpoint(CHECKPOINT_DEADLINE_MS)
      .catch((error: Error) => say('decision', `The checkpoint after the promotion failed: ${error.message}`));
  }

  async #follow(action: Extract<Action, { kind: 'follow' }>): Promise<void> {
    const upstream: Upstream = { host: action.host, port: action.port, applicationName: action.applicationName, slotName: action.slot };
    await this.#streamFrom(upstream);
  }

  /** Streams from the source of a standby cluster. The slot is created first, so that the source retains all WAL from this point on. */
  async #followSource({ host, port, source, applicationName, slot }: Extract<Action, { kind: 'follow-source' }>): Promise<void> {
    const endpoint = sourceEndpoint(this.#context.server.spec, source, { host, port });
    await withConnection(endpoint, { deadlineMs: SETTINGS_DEADLINE_MS }, connection => ensureSlot(connection, slot));
    await this.#streamFrom({ host, port, applicationName, slotName: slot, source });
  }

  async #streamFrom(upstream: Upstream): Promise<void> {
    const { server } = this.#context;
    if (server.pid === null) await this.#start({ role: 'replica', upstream });
    else await server.follow(upstream, SETTINGS_DEADLINE_MS);
  }
}

/** Returns the operation that the member's report shows while the action runs. */
function operationOf(action: LocalAction): Operation {
  switch (action.kind) {
    case 'initdb':
      return { kind: 'initdb' };
    case 'start-isolated':
    case 'start-primary':
      return { kind: 'starting' };
    case 'promote':
      return { kind: 'promoting' };
    case 'clone':
    case 'copy-source':
      return { kind: 'cloning', bytesDone: 0, bytesTotal: null };
    case 'rejoin':
      return { kind: 'rewinding' };
    case 'fence':
    case 'shutdown':
    case 'leave':
      return { kind: 'stopping' };
    default:
      return { kind: 'reconfiguring' };
  }
}

const REPAIRS: ReadonlySet<Action['kind']> = new Set(['clone', 'copy-source', 'rejoin', 'follow', 'start-isolated']);

function isRepair(action: Action): boolean {
  return REPAIRS.has(action.kind);
}
