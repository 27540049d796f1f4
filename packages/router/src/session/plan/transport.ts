// Decides how a read reaches its server: on a connection of the session's own, on a lane, or by sharing the execution
// of an identical read.

import { type CheckoutRequest, type CheckoutSession, decideCheckout } from '@understudy/core/routing';
import type { StatementCacheEntry } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import { MAX_SHARED_RESPONSE_BYTES } from '../../lanes/identical-reads.ts';
import { getLaneProfile, type LaneProfile } from '../../lanes/lane-checkout.ts';
import { type ClientRequest, hasValidStatementNames } from '../../requests/client-request.ts';
import { describeRequest } from '../../requests/description/describe-request.ts';
import { type RequestDescription } from '../../requests/description/request-description.ts';
import { isUnchangedByUse } from '../../requests/parse-settings.ts';
import { mayCacheClientSpecificPlans, type SendContext } from '../../requests/send-request.ts';
import { type SessionState } from '../../state/session-state.ts';
import { type LeadingRead } from '../../state/update-transaction.ts';

/**
 * A statement may be multiplexed once it has run this many times, and its mean duration and response size are within
 * the limits below.
 */
const MIN_RUNS_BEFORE_MULTIPLEXING = 3;
const MAX_MEAN_DURATION_MS = 5;
const MAX_MEAN_RESPONSE_BYTES = 16 * 1024;
const MAX_REQUEST_BYTES = 8 * 1024;
/** With more calls to repeat for each read, an open transaction on a connection of its own is cheaper. */
const MAX_LOCAL_SETTING_REQUESTS = 3;

export interface Transport {
  /** True if the read may wait for an identical read, and take a copy of its response. */
  readonly mayShare: boolean;
  /** The lanes on which the read may run otherwise. Null if it needs a connection of its own. */
  readonly lane: LaneProfile | null;
}

/** The facts about a session, besides its state, on which the transport depends. */
export interface TransportContext {
  /** False if lanes are off, or if the client pipelines its requests, which a dedicated connection serves better. */
  readonly allowsLanes: boolean;
  /** False if a login trigger may have made the session unlike any other. */
  readonly hasSharedLogin: boolean;
  readonly sendContext: SendContext;
}

/** The parts of a request's plan on which the transport of a read depends. */
export interface PlannedRequest {
  readonly request: ClientRequest;
  readonly description: RequestDescription;
  /** See `SessionState.classifyRead`. */
  readonly leadingRead: LeadingRead | null;
  /** The arguments for `decideCheckout`. */
  readonly session: CheckoutSession;
  readonly needs: CheckoutRequest;
}

/** Returns the lanes on which the read would have the same result as on a connection of its own, or null. */
export function findLaneProfile(
  { request, description, leadingRead, session, needs }: PlannedRequest,
  state: SessionState,
  { allowsLanes, sendContext: { catalogLookup } }: TransportContext,
): LaneProfile | null {
  const { settings } = state;
  if (!allowsLanes || request.progress.needsDedicatedConnection || request.bytes > MAX_REQUEST_BYTES) return null;
  if (!description.isSingleStatelessExecution || (request.kind !== 'query' && !hasValidStatementNames(request)))
    return null;
  const hasLocalSettings = state.status !== 'I' && leadingRead !== 'standalone';
  if (!(hasLocalSettings ? canRunWithLocalSettings(request, description, state) : description.isMultiplexable))
    return null;
  if (settings.receivesLogMessages || mayCacheClientSpecificPlans(description, catalogLookup)) return null;
  let localNames = hasLocalSettings ? state.customSettingNames : undefined;
  for (const name of needs.definedSettingNames) if (!localNames?.has(name)) localNames = new Set(localNames).add(name);
  const lane = getLaneProfile(settings.current, localNames);
  return decideCheckout(lane.checkout, session, needs, catalogLookup.snapshot).kind === 'use' ? lane : null;
}

/** Returns true if a read that could use a lane, and has no local settings, may share a response. */
export function mayShareExecution(request: ClientRequest, state: SessionState, context: TransportContext): boolean {
  const { statement } = request.messages[0]!;
  const { current } = state.settings;
  return (
    request.progress.mayShare &&
    context.hasSharedLogin &&
    !state.pins.isPinned &&
    // A read would wait for the timeout of the identical read, and then for its own.
    !state.settings.hasTimeout &&
    isShareableRead(request) &&
    (statement === null ||
      (context.sendContext.textCache.isReusable(statement.text) &&
        (statement.conversion === undefined || isUnchangedByUse(statement.conversion, current))))
  );
}

/**
 * Returns true if the transaction has only set custom settings, as for row-level security, and the request sets another
 * or reads. A lane repeats those calls ahead of the request, in its implicit transaction, so they end at its Sync.
 */
function canRunWithLocalSettings(
  request: ClientRequest,
  description: RequestDescription,
  state: SessionState,
): boolean {
  const { transaction } = state;
  if (
    transaction === null ||
    state.status !== 'T' ||
    !state.canRepeatSetupUnseen ||
    state.isolation !== state.settings.defaultIsolation
  )
    return false;
  const { recordedRequests } = transaction;
  // PostgreSQL 18 does not commit after an Execute and a Query (findings/query-after-execute-does-not-commit.sh).
  if (recordedRequests.length > (request.kind === 'query' ? 0 : MAX_LOCAL_SETTING_REQUESTS)) return false;
  if (!recordedRequests.every(each => describeRequest(each.request).setsLocalCustomSettings)) return false;
  return description.setsLocalCustomSettings
    ? description.isSetup && transaction.hasRoomForSetup(request.bytes)
    : description.isMultiplexable && description.isPlainRead;
}

/** Returns true if the statement's runs so far allow a lane. */
export function hasBeenQuickAndSmall({ runStats }: StatementCacheEntry): boolean {
  return (
    runStats.runCount >= MIN_RUNS_BEFORE_MULTIPLEXING &&
    runStats.meanDurationMs <= MAX_MEAN_DURATION_MS &&
    runStats.meanResponseBytes <= MAX_MEAN_RESPONSE_BYTES &&
    !runStats.failedAsReadOnly
  );
}

/** Returns true if a stateless read may share an execution, and its result is not known to be large. */
export function isShareableRead(request: ClientRequest): boolean {
  if (!describeRequest(request).isShareable) return false;
  const { type, statement } = request.messages[0]!;
  const isDescribed =
    request.kind === 'query' || type === FrontendMessageType.parse || statement?.backendStatement != null;
  return isDescribed && request.texts[0]!.runStats.meanResponseBytes <= MAX_SHARED_RESPONSE_BYTES / 2;
}
