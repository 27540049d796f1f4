// Implements `restart` and `upgrade`: restarts the servers one at a time. The primary goes last, and is restarted by a
// switchover where possible.
//
// The scope of a restart is the set of servers to restart. In the cluster state, `intent` is the operator's pending
// request to the agents, and `rule` records the current primary and its election term.

import { randomUUID } from 'node:crypto';
import { type ClusterState, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import {
  buildRollingRestartView,
  findAlarm,
  nextRestartStep,
  type RestartRequest,
  type RestartStep,
  type RollingRestartScope,
  resolveRestartScope,
} from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import type { OperationContext } from './context.ts';
import type { PrimaryChanger } from './primary-change.ts';

/** How long a restart that has failed waits for the other members to load the previous settings. */
const ROLLBACK_WAIT_MS = 10_000;

/**
 * Runs a rolling restart. Each step is computed from the current state by `nextRestartStep`, so an interrupted restart
 * resumes where it stopped, even in another process.
 */
export class RollingRestart {
  readonly #context: OperationContext;
  readonly #primaryChanger: PrimaryChanger;
  #isRunning = false;

  constructor(context: OperationContext, primaryChanger: PrimaryChanger) {
    this.#context = context;
    this.#primaryChanger = primaryChanger;
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  /**
   * Runs the restart. Throws `intent-pending`, `restart-refused`, `setting-rolled-back`, `member-failing`, `timed-out`,
   * and the errors of a switchover.
   */
  async run(request: RestartRequest, timeoutMs: number): Promise<OperationResult> {
    if (this.#isRunning) throw new UnderstudyError('intent-pending', { kind: 'restart' });
    this.#isRunning = true;
    try {
      return this.#buildResult(await this.#runSteps(await this.#resolveAndPersistScope(request), timeoutMs));
    } finally {
      this.#isRunning = false;
    }
  }

  /**
   * Returns the restart's scope. For a restart of all servers, also stores each server's current start time in the
   * cluster state. This lets an interrupted restart resume: a server whose start time still equals the stored value has
   * not been restarted yet.
   */
  async #resolveAndPersistScope(request: RestartRequest): Promise<RollingRestartScope> {
    const context = this.#context;
    const scope = resolveRestartScope(request, context.state, context.reports);
    if (request.kind !== 'restart' || request.which.kind !== 'all' || scope.kind !== 'postmasters') return scope;
    const { startedAtMs } = scope;
    await context.updateState(
      current => (current.restarting ? current : { ...current, restarting: startedAtMs }),
      'An operator asked for the restart of every server.',
    );
    return { kind: 'postmasters', startedAtMs: context.state.restarting ?? startedAtMs };
  }

  async #runSteps(scope: RollingRestartScope, timeoutMs: number): Promise<readonly MemberId[]> {
    const deadlineAtMs = performance.now() + timeoutMs;
    const context = this.#context;
    const restarted: MemberId[] = [];
    const nextStep = (): RestartStep => nextRestartStep(buildRollingRestartView(context.state, context.reports, scope));
    for (;;) {
      const step = await context.waitForStep(nextStep, deadlineAtMs, context.watchForLastingFailure('The restart'));
      await this.#stopIfSettingWasRolledBack(restarted);
      const remainingMs = Math.max(1, deadlineAtMs - performance.now());
      switch (step.kind) {
        case 'restart':
        case 'switchover': {
          const id = step.kind === 'restart' ? step.member : step.from;
          if (restarted.includes(id))
            throw new UnderstudyError('restart-refused', { why: `${id} was restarted, but it still needs a restart.` });
          const previousStartedAtMs = context.reports.get(id)?.startedAtMs ?? null;
          if (step.kind === 'restart') await this.#restartMember(id, remainingMs);
          else await this.#restartBySwitchover(step, remainingMs);
          if (context.reports.get(id)?.startedAtMs !== previousStartedAtMs) restarted.push(id);
          break;
        }
        case 'refused':
          throw new UnderstudyError('restart-refused', { why: step.reason });
        case 'done':
          if (context.state.restarting && scope.kind === 'postmasters') await this.#clearPersistedScope(scope);
          return restarted;
        case 'wait':
          throw context.createTimeoutError(`The restart (${step.reason})`, timeoutMs);
        default:
          step satisfies never;
      }
    }
  }

  async #restartBySwitchover(
    { from, to }: Extract<RestartStep, { kind: 'switchover' }>,
    timeoutMs: number,
  ): Promise<void> {
    try {
      // The operator has named no primary, so the restart continues with whichever member is elected.
      await this.#primaryChanger.runElection({ kind: 'switchover', to }, timeoutMs);
    } catch (error) {
      if (!(error instanceof UnderstudyError && error.code === 'unlogged-data')) throw error;
      // A clean restart keeps unlogged tables.
      await this.#restartMember(from, timeoutMs);
    }
  }

  /** Throws `setting-rolled-back` if a member could not start with a setting that the next one would get too. */
  async #stopIfSettingWasRolledBack(restarted: readonly MemberId[]): Promise<void> {
    const context = this.#context;
    for (const { id, rolledBack, findings } of context.reports.values()) {
      if (!rolledBack || !(restarted.includes(id) || findings?.some(({ code }) => code === 'setting-rejected')))
        continue;
      const isUndoneEverywhere = (): boolean =>
        [...context.reports.values()].every(
          ({ untriedSettings = [], settingsVersion = 0 }) =>
            settingsVersion >= (context.state.postgres?.version ?? 0) &&
            !rolledBack.names.some(name => untriedSettings.includes(name)),
        );
      await context.waitUntil(isUndoneEverywhere, '', ROLLBACK_WAIT_MS).catch(() => undefined);
      const details = { member: id, names: rolledBack.names.join(', '), why: rolledBack.cause };
      throw new UnderstudyError('setting-rolled-back', details);
    }
  }

  async #clearPersistedScope(scope: Extract<RollingRestartScope, { kind: 'postmasters' }>): Promise<void> {
    const isSameScope = ({ restarting }: ClusterState): boolean =>
      JSON.stringify(restarting) === JSON.stringify(scope.startedAtMs);
    await this.#context.updateState(
      state => (isSameScope(state) ? { ...state, restarting: undefined } : state),
      'The rolling restart is complete.',
    );
  }

  /**
   * Asks the member's agent to restart its server, by writing an intent to the cluster state, and waits for the
   * outcome. Throws `restart-refused` if the agent refuses, unless a new primary was elected in the meantime. In that
   * case the caller computes the next step from the new state.
   */
  async #restartMember(member: MemberId, timeoutMs: number): Promise<void> {
    const context = this.#context;
    const startedAtMs = context.reports.get(member)?.startedAtMs ?? null;
    if (startedAtMs === null)
      throw new UnderstudyError('restart-refused', {
        why: `The agent of ${member} does not report when its server started.`,
      });
    if (context.state.rule?.primary === member) await this.#primaryChanger.checkpointPrimary();
    const id = randomUUID();
    let fromTerm = 0;
    await context.updateState(current => {
      if (current.paused) throw new UnderstudyError('cluster-paused');
      if (current.intent) throw new UnderstudyError('intent-pending', { kind: current.intent.kind });
      if (!current.rule) throw new UnderstudyError('no-primary', { why: 'the cluster is being created' });
      fromTerm = current.rule.term;
      return { ...current, intent: { kind: 'restart', id, member, startedAtMs, fromTerm, atMs: Date.now() } };
    }, `An operator asked for the restart of ${member}.`);
    const hasRestarted = (): boolean => context.reports.get(member)?.startedAtMs !== startedAtMs;
    const isFinished = (): boolean =>
      this.#primaryChanger.findIntentOutcome(id) !== undefined || (context.state.intent?.id !== id && hasRestarted());
    const cannotStart = (): boolean =>
      context.reports.get(member)?.alarms.some(code => findAlarm(code).isRetried) === true;
    await context.waitUntil(
      () => isFinished() || cannotStart(),
      `The restart of ${member}`,
      timeoutMs,
      () => this.#primaryChanger.withdrawIntent(id),
    );
    if (cannotStart()) {
      const why = `PostgreSQL on ${member} does not start again: ${context.reports.get(member)?.failure}. No further server was restarted.`;
      await this.#primaryChanger.withdrawIntent(id);
      throw new UnderstudyError('restart-refused', { why });
    }
    const outcome = this.#primaryChanger.findIntentOutcome(id);
    if (outcome?.kind === 'intent-refused' && context.state.rule?.term === fromTerm)
      throw new UnderstudyError('restart-refused', { why: outcome.message });
  }

  #buildResult(restarted: readonly MemberId[]): OperationResult {
    const { rule } = this.#context.state;
    const message =
      restarted.length === 0
        ? 'No server needs a restart.'
        : `Restarted: ${restarted.join(', ')}. ${rule?.primary ?? 'Nobody'} is the primary.`;
    return { message, member: rule?.primary ?? null, term: rule?.term ?? null };
  }
}
