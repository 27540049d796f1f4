// Turns a request's description and a session's summary into a plan. The dispatchers only execute the plan: they get a
// server and a connection for it, and `planSend` then adapts it to that connection.

import { deepStrictEqual } from 'node:assert';
import { type CheckoutSession } from '@understudy/core/routing';
import { type TransactionStatus } from '@understudy/wire';
import { type LaneProfile } from '../../lanes/lane-checkout.ts';
import { type ClientRequest } from '../../requests/client-request.ts';
import { analyzeRequest } from '../../requests/description/analyze-request.ts';
import { describeRequest } from '../../requests/description/describe-request.ts';
import { describeRequestForCheckout } from '../../state/checkout-facts.ts';
import { type SessionState } from '../../state/session-state.ts';
import { type CommitTracking, chooseCommitTracking } from './commit-tracking.ts';
import { decideRoute, type Route, type RouteContext } from './route.ts';
import {
  findLaneProfile,
  hasBeenQuickAndSmall,
  mayShareExecution,
  type PlannedRequest,
  type Transport,
  type TransportContext,
} from './transport.ts';

/** The facts about the pipeline, the login and the cluster on which a plan depends. */
export interface PlanContext extends RouteContext, TransportContext {
  readonly session: CheckoutSession;
}

/**
 * How a request that has not been sent yet reaches a server. A plan holds until the session next waits, unless
 * `ReadDispatcher.takeKeptPlan` returns it.
 */
export interface RequestPlan extends Transport, PlannedRequest {
  readonly kind: 'server';
  readonly route: Extract<Route, { kind: 'read' | 'primary' | 'transaction-replica' }>;
  /** The client's transaction status before the request, if the requests in flight succeed. */
  readonly status: TransactionStatus;
  /** When the primary is asked for the transaction's ID, if it runs the request. */
  readonly commitTracking: CommitTracking | null;
  /** True if the router has the whole request, and it is small enough to be sent again. */
  readonly canResend: boolean;
}

/** Returns the plan, or the route itself if the request goes to no server now. Changes nothing. */
export function planRequest(
  request: ClientRequest,
  state: SessionState,
  context: PlanContext,
): RequestPlan | Exclude<Route, RequestPlan['route']> {
  if (VERIFIES_PLANS) verifyInputs(request, state);
  const description = describeRequest(request);
  const route = decideRoute(request, description, state, context);
  if (route.kind !== 'read' && route.kind !== 'primary' && route.kind !== 'transaction-replica') return route;
  const plan = {
    kind: 'server' as const,
    request,
    description,
    route,
    status: context.status,
    leadingRead: state.classifyRead(request),
    session: context.session,
    needs: describeRequestForCheckout(request, description, state),
    commitTracking: chooseCommitTracking(request, description, state, context),
    canResend: request.complete && !request.isTruncated,
    lane: null as LaneProfile | null,
    mayShare: false,
  };
  const profile = route.kind === 'read' ? findLaneProfile(plan, state, context) : null;
  if (profile === null) return plan;
  plan.lane = request.texts.every(hasBeenQuickAndSmall) ? profile : null;
  plan.mayShare =
    (state.status === 'I' || plan.leadingRead === 'standalone') && mayShareExecution(request, state, context);
  return plan;
}

/** The twin test and the protocol fuzzer set this. */
export const VERIFIES_PLANS: boolean = process.env['TEST_VERIFY_PLANS'] === '1';

/** These reasons rest on measurements, which other sessions change at any time. */
const MEASURED_REASONS: ReadonlySet<string> = new Set(['transaction-will-write', 'transaction-needed-primary']);

/** Plans the request again, and throws if the result differs by more than measurements or pipelining explain. */
export function verifyKeptPlan(kept: RequestPlan, state: SessionState, context: PlanContext): void {
  const plan = planRequest(kept.request, state, { ...context, allowsLanes: true, clockWaitMs: 0 });
  if (plan.kind === 'server' && plan.route.kind === 'primary' && MEASURED_REASONS.has(plan.route.reason.code)) return;
  deepStrictEqual({ ...plan, mayShare: kept.mayShare, lane: (plan as RequestPlan).lane ?? kept.lane }, kept);
}

/** Computes the description and the summaries again, and throws if those in use were out of date. */
function verifyInputs(request: ClientRequest, state: SessionState): void {
  if (request.progress.sentMessageCount > 0) return;
  const copySummaries = (): object[] => [state, state.settings, state.pins].map(owner => ({ ...owner }));
  const inUse = [describeRequest(request), copySummaries(), state.routerSettings];
  state.settings.summarize();
  state.pins.summarize();
  deepStrictEqual(inUse, [analyzeRequest(request), copySummaries(), state.routerSettingScopes.current]);
}
