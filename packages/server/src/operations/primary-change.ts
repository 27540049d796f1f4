// Implements `switchover` and `failover`. The operator's request is written to the cluster state, where it is called
// the intent, and the agents carry it out by electing a new primary.
//
// Each election starts a new, higher-numbered term. `state.rule` records the current term and its primary.

import { randomUUID } from 'node:crypto';
import {
  ALONE_UNTIL_FIRST_REPLICA,
  appendFailoverTiming,
  type ClusterEvent,
  type ClusterState,
  type PendingOperatorRequest,
  UnderstudyError,
} from '@understudy/core/cluster';
import type { OperationPlan } from '@understudy/core/failover';
import { type Endpoint, queryOnce } from '@understudy/postgres/client';
import type { OperationRequest, OperationResult } from '../api/facade.ts';
import { awaitsFirstStandby, type StatusDocument } from '../api/types.ts';
import type { EventLog } from '../status/event-log.ts';
import { type OperationContext } from './context.ts';
import { probeLibraries } from './library-probe.ts';
import { UnloggedTablePreserver } from './unlogged-tables.ts';

const CHECKPOINT_TIMEOUT_MS = 60_000;

type PrimaryChangeRequest = Extract<OperationRequest, { kind: 'switchover' | 'failover' }>;

/** Requests a change of the primary and waits for its outcome. */
export class PrimaryChanger {
  readonly #context: OperationContext;
  readonly #events: EventLog;
  readonly #primaryEndpoint: () => Endpoint | null;
  readonly unloggedTables: UnloggedTablePreserver;

  /** `primaryEndpoint` returns the superuser endpoint of the running primary, or null if there is none. */
  constructor(context: OperationContext, events: EventLog, primaryEndpoint: () => Endpoint | null) {
    this.#context = context;
    this.#events = events;
    this.#primaryEndpoint = primaryEndpoint;
    this.unloggedTables = new UnloggedTablePreserver(context, events, primaryEndpoint);
  }

  /** Like `runElection`, but also throws `other-primary` if the winner is not what the request asks for. */
  async run(request: PrimaryChangeRequest, timeoutMs: number): Promise<OperationResult> {
    const { kind, to } = request;
    const from = this.#context.state.rule?.primary;
    const result = await this.runElection(request, timeoutMs);
    // A failover without a target only asks for a working primary, which may be the old one.
    const isAsRequested = to === null ? kind === 'failover' || result.member !== from : result.member === to;
    if (isAsRequested) return result;
    throw new UnderstudyError('other-primary', { kind, wanted: to ?? 'a replica', primary: result.member! });
  }

  /**
   * Has a primary elected. The election prefers `request.to`, but does not leave the cluster without a primary for its
   * sake. Throws the errors of `checkOperation`, `unlogged-data`, `intent-refused` or `timed-out`.
   */
  async runElection(request: PrimaryChangeRequest, timeoutMs: number): Promise<OperationResult> {
    if (request.kind === 'failover') return await this.#submitAndWait(request, timeoutMs);
    // The request names the chosen target even if the operator did not. The election could otherwise prefer another.
    const { member: to } = await this.planSwitchover(request);
    return await this.unloggedTables.preserveDuring(to!, request.acceptDataLoss ?? false, async () => {
      await this.checkpointPrimary();
      await this.#context.checkWithCurrentReports({ ...request, to });
      return await this.#submitAndWait({ ...request, to }, timeoutMs);
    });
  }

  /**
   * Checks a switchover against the libraries that the databases need at this moment. `doubt` says what could not be
   * checked. Throws the errors of `checkOperation`.
   */
  async planSwitchover(request: Extract<PrimaryChangeRequest, { kind: 'switchover' }>): Promise<OperationPlan> {
    const context = this.#context;
    const primary = this.#primaryEndpoint();
    const members = context.status.members.filter(
      ({ id, role, state }) => state === 'running' && (role === 'primary' || (request.to ?? id) === id),
    );
    const probe = primary && (await probeLibraries(primary, members));
    await context.checkWithCurrentReports(request);
    const reports = new Map(context.reports);
    for (const [id, missingLibraries] of probe?.missing ?? []) {
      const report = reports.get(id);
      if (report && missingLibraries.length > 0) reports.set(id, { ...report, missingLibraries });
    }
    const plan = context.check(request, context.state, reports);
    return probe?.problem
      ? { ...plan, doubt: `The check for missing libraries is incomplete: ${probe.problem}.` }
      : plan;
  }

  async #submitAndWait(request: PrimaryChangeRequest, timeoutMs: number): Promise<OperationResult> {
    const context = this.#context;
    const id = randomUUID();
    let fromTerm = 0;
    await context.updateState(
      state => {
        context.check(request, state);
        fromTerm = state.rule!.term;
        const commonFields = { id, to: request.to, fromTerm, atMs: Date.now() };
        const intent: PendingOperatorRequest =
          request.kind === 'switchover'
            ? { kind: 'switchover', keepsUnloggedData: !request.acceptDataLoss, ...commonFields }
            : { kind: 'failover', acceptDataLoss: request.acceptDataLoss, ...commonFields };
        return { ...state, intent };
      },
      `An operator asked for a ${request.kind}${request.to ? ` to ${request.to}` : ''}.`,
    );
    // The intent is removed from the state on both success and refusal, so its removal does not reveal the outcome. The
    // agent that handled the intent reports the outcome in an event a moment later.
    let outcome: ClusterEvent | undefined;
    const hasNewTerm = ({ intent, rule }: ClusterState): boolean => intent?.id !== id && (rule?.term ?? 0) > fromTerm;
    await context.waitUntil(
      () => (outcome = this.findIntentOutcome(id)) !== undefined || hasNewTerm(context.state),
      `The ${request.kind}`,
      timeoutMs,
      () => this.withdrawIntent(id),
    );
    if (outcome?.kind === 'intent-refused') throw new UnderstudyError('intent-refused', { why: outcome.message });
    // The event may arrive before the state, which then still names the old primary.
    // What follows the command may bypass the router, as the return to UNLOGGED does, so it waits for all sequences.
    const isOpen = ({ primary, term, verdict, advancesSequences }: StatusDocument): boolean =>
      (term ?? 0) > fromTerm && primary !== null && verdict !== 'no-primary' && !advancesSequences;
    await context.waitUntil(() => isOpen(context.status), 'The opening of the new primary for writes', timeoutMs);
    const { primary, term } = context.status;
    const message = `The ${request.kind} is complete: ${primary} is the primary.`;
    const isAlone = request.kind === 'failover' && awaitsFirstStandby(context.status);
    const outlook = isAlone ? ` It has no synchronous standby, so ${ALONE_UNTIL_FIRST_REPLICA}.` : '';
    return { message: appendFailoverTiming(message, context.state.history, term) + outlook, member: primary, term };
  }

  /** Returns the event that reports the intent as done or refused, if there is one yet. */
  findIntentOutcome(intentId: string): ClusterEvent | undefined {
    const isOutcome = ({ kind }: ClusterEvent): boolean => kind === 'intent-done' || kind === 'intent-refused';
    return this.#events
      .eventsAfter(0, Number.MAX_SAFE_INTEGER)
      .findLast(event => isOutcome(event) && event.inputs['intent'] === intentId);
  }

  /**
   * Runs a checkpoint while the primary still serves clients. This shortens the shutdown checkpoint, during which
   * clients must wait. Errors are ignored, because the checkpoint is only an optimization and the switchover reports
   * any real problem.
   */
  async checkpointPrimary(): Promise<void> {
    const endpoint = this.#primaryEndpoint();
    if (endpoint === null || this.#context.state.paused) return;
    await queryOnce(endpoint, { timeoutMs: CHECKPOINT_TIMEOUT_MS }, 'CHECKPOINT').catch(() => undefined);
  }

  /**
   * Removes a timed-out intent (the operator's request) from the cluster state, unless the election of a new primary
   * has already begun.
   */
  async withdrawIntent(id: string): Promise<void> {
    await this.#context.updateState(state => {
      const hasElectionBegun = state.proposal !== null && state.proposal.term > (state.rule?.term ?? 0);
      return state.intent?.id === id && !hasElectionBegun ? { ...state, intent: null } : state;
    }, 'The request was not completed in time, and was withdrawn.');
  }
}
