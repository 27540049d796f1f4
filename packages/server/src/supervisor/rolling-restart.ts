// Implements `restart` and `upgrade`: restarts the servers one at a time, the primary last and after a switchover.

import { randomUUID } from 'node:crypto';
import { setTimeout } from 'node:timers/promises';
import { type ClusterState, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import {
  foreseenSteps,
  type HeardReports,
  majorDifference,
  nextRestartStep,
  type RestartScope,
  type RestartStep,
  restartViewOf,
} from '@understudy/core/failover';
import { PROGRAMS_TOLD_MS } from '../agent/restart-facts.ts';
import type { OperationResult, RestartRequest } from '../api/facade.ts';
import type { Desk } from './desk.ts';
import type { PrimaryChange } from './primary-change.ts';

/** Runs a rolling restart. Each step is computed from the current state by `nextRestartStep`, so an interrupted restart resumes where it stopped, even in another process. */
export class RollingRestart {
  readonly #desk: Desk;
  readonly #primaryChange: PrimaryChange;
  #isRunning = false;

  constructor(desk: Desk, primaryChange: PrimaryChange) {
    this.#desk = desk;
    this.#primaryChange = primaryChange;
  }

  /** Returns the steps that `run` would take now. Throws `different-major` or `cluster-paused`. */
  foresee(request: RestartRequest): readonly RestartStep[] {
    const desk = this.#desk;
    this.#requirePossible(request);
    return foreseenSteps(restartViewOf(desk.state, desk.heard, scopeOf(request, desk.state, desk.heard)));
  }

  /** Runs the restart. Throws `restart-refused`, `different-major`, `intent-pending`, `timed-out`, and the errors of a switchover. */
  async run(request: RestartRequest, timeoutMs: number): Promise<OperationResult> {
    if (this.#isRunning) throw new UnderstudyError('intent-pending', { kind: 'restart' });
    this.#isRunning = true;
    try {
      this.#requirePossible(request);
      if (request.kind === 'upgrade') await this.#hearOfInstalled(request);
      return this.#done(await this.#steps(await this.#begin(request), timeoutMs));
    } finally {
      this.#isRunning = false;
    }
  }

  #requirePossible(request: RestartRequest): void {
    const desk = this.#desk;
    if (desk.state.paused) throw new UnderstudyError('cluster-paused');
    const other = request.kind === 'upgrade' ? majorDifference(desk.heard) : null;
    if (other) throw new UnderstudyError('different-major', { member: other.id, running: other.running, installed: other.installed });
  }

  /** Gives all agents time to report newly installed binaries. Otherwise the primary could be restarted before replicas that also need it, or no server at all. */
  async #hearOfInstalled(request: RestartRequest): Promise<void> {
    await setTimeout(PROGRAMS_TOLD_MS);
    this.#requirePossible(request);
  }

  /** Records a restart of all servers in the store, because its remaining work could not be derived otherwise after an interruption. */
  async #begin(request: RestartRequest): Promise<RestartScope> {
    const desk = this.#desk;
    const scope = scopeOf(request, desk.state, desk.heard);
    if (request.kind !== 'restart' || request.which.kind !== 'all' || scope.kind !== 'lives') return scope;
    const { startedAtMs } = scope;
    await desk.change(
      now => (now.restarting ? now : { ...now, restarting: startedAtMs }),
      'An operator asked for the restart of every server.',
    );
    return { kind: 'lives', startedAtMs: desk.state.restarting ?? startedAtMs };
  }

  async #steps(scope: RestartScope, timeoutMs: number): Promise<readonly MemberId[]> {
    const endMs = performance.now() + timeoutMs;
    const desk = this.#desk;
    const restarted: MemberId[] = [];
    for (;;) {
      const step = await this.#nextStep(scope, endMs);
      const leftMs = Math.max(1, endMs - performance.now());
      switch (step.kind) {
        case 'restart':
        case 'switchover': {
          const id = step.kind === 'restart' ? step.member : step.from;
          if (restarted.includes(id))
            throw new UnderstudyError('restart-refused', { why: `${id} was restarted, but it still needs a restart.` });
          const before = desk.heard.get(id)?.startedAtMs ?? null;
          if (step.kind === 'restart') await this.#restart(id, leftMs);
          else await this.#primaryChange.run({ kind: 'switchover', to: step.to }, leftMs);
          if (desk.heard.get(id)?.startedAtMs !== before) restarted.push(id);
          break;
        }
        case 'refused':
          throw new UnderstudyError('restart-refused', { why: step.why });
        case 'done':
          if (desk.state.restarting && scope.kind === 'lives') await this.#end(scope);
          return restarted;
        case 'wait':
          throw new UnderstudyError('timed-out', { what: `The restart (${step.why})`, limitMs: timeoutMs });
        default:
          step satisfies never;
      }
    }
  }

  /** Waits for a step that can be executed. Returns a `wait` step only when the deadline has passed. */
  async #nextStep(scope: RestartScope, endMs: number): Promise<RestartStep> {
    const desk = this.#desk;
    const look = (): RestartStep => nextRestartStep(restartViewOf(desk.state, desk.heard, scope));
    let step = look();
    const isReady = (): boolean => (step = look()).kind !== 'wait';
    await desk.until(isReady, '', Math.max(1, endMs - performance.now())).catch(() => undefined);
    return step;
  }

  async #end(scope: Extract<RestartScope, { kind: 'lives' }>): Promise<void> {
    const isOurs = ({ restarting }: ClusterState): boolean => JSON.stringify(restarting) === JSON.stringify(scope.startedAtMs);
    await this.#desk.change(state => (isOurs(state) ? { ...state, restarting: undefined } : state), 'The rolling restart is complete.');
  }

  /** Asks the member's agent, through the store, to restart its server, and waits for the outcome. If an election intervenes, the next step decides how to continue. */
  async #restart(member: MemberId, limitMs: number): Promise<void> {
    const desk = this.#desk;
    const startedAtMs = desk.heard.get(member)?.startedAtMs ?? null;
    if (startedAtMs === null)
      throw new UnderstudyError('restart-refused', { why: `The agent of ${member} does not report when its server started.` });
    if (desk.state.rule?.primary === member) await this.#primaryChange.shortenShutdown();
    const id = randomUUID();
    let fromTerm = 0;
    await desk.change(now => {
      if (now.paused) throw new UnderstudyError('cluster-paused');
      if (now.intent) throw new UnderstudyError('intent-pending', { kind: now.intent.kind });
      if (!now.rule) throw new UnderstudyError('no-primary', { why: 'the cluster is being created' });
      fromTerm = now.rule.term;
      return { ...now, intent: { kind: 'restart', id, member, startedAtMs, fromTerm, atMs: Date.now() } };
    }, `An operator asked for the restart of ${member}.`);
    const isNew = (): boolean => desk.heard.get(member)?.startedAtMs !== startedAtMs;
    const isOver = (): boolean => this.#primaryChange.outcomeOf(id) !== undefined || (desk.state.intent?.id !== id && isNew());
    await desk.until(isOver, `The restart of ${member}`, limitMs, () => this.#primaryChange.withdraw(id));
    const outcome = this.#primaryChange.outcomeOf(id);
    if (outcome?.kind === 'intent-refused' && desk.state.rule?.term === fromTerm)
      throw new UnderstudyError('restart-refused', { why: outcome.message });
  }

  #done(restarted: readonly MemberId[]): OperationResult {
    const { rule } = this.#desk.state;
    const message =
      restarted.length === 0
        ? 'No server needs a restart.'
        : `Restarted: ${restarted.join(', ')}. ${rule?.primary ?? 'Nobody'} is the primary of term ${rule?.term ?? 0}.`;
    return { message, member: rule?.primary ?? null, term: rule?.term ?? null };
  }
}

/** Determines which servers the request covers. A restart of all servers that is already in progress is continued. */
function scopeOf(request: RestartRequest, state: ClusterState, heard: HeardReports): RestartScope {
  if (request.kind === 'upgrade') return { kind: 'upgrade' };
  const { which } = request;
  const lives = (ids: readonly MemberId[]): RestartScope => ({
    kind: 'lives',
    startedAtMs: Object.fromEntries(ids.flatMap(id => [[id, heard.get(id)?.startedAtMs ?? 0] as const])),
  });
  switch (which.kind) {
    case 'pending':
      return { kind: 'pending' };
    case 'all':
      return state.restarting ? { kind: 'lives', startedAtMs: state.restarting } : lives(Object.keys(state.members));
    case 'member':
      return lives([which.id]);
    default:
      return which satisfies never;
  }
}
