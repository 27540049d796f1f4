// Decides how a read reaches its server: on a connection of the session's own, on a lane, or by sharing the execution
// of an identical read.

import { decideCheckout, type SessionIdentity } from '@understudy/core/routing';
import type { StatementCacheEntry } from '@understudy/core/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType } from '@understudy/wire';
import { MAX_SHARED_RESPONSE_BYTES } from '../lanes/identical-reads.ts';
import { getLaneProfile, type LaneProfile } from '../lanes/lane-checkout.ts';
import { type ClientMessage, type ClientRequest, hasValidStatementName } from '../requests/client-request.ts';
import { isPlainReadRequest, isSetupRequest } from '../requests/leading-requests.ts';
import { getRowLimit } from '../requests/portals.ts';
import { mayCacheClientSpecificPlans, type SendContext } from '../requests/send-request.ts';
import {
  customSettingNamesDefinedBy,
  describeRequestForCheckout,
  describeSessionForCheckout,
} from './checkout-facts.ts';
import type { SessionState } from './session-state.ts';

/**
 * A statement may be multiplexed once it has run this many times, and its mean duration and response size are within
 * the limits below.
 */
const MIN_RUNS_BEFORE_MULTIPLEXING = 3;
const MAX_MEAN_DURATION_MS = 5;
const MAX_MEAN_RESPONSE_BYTES = 16 * 1024;
const MAX_REQUEST_BYTES = 8 * 1024;
const MAX_REQUEST_MESSAGES = 8;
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
  readonly identity: SessionIdentity;
  readonly sendContext: SendContext;
}

const DEDICATED: Transport = { mayShare: false, lane: null };

/** Chooses the transport for a read of a session that has nothing in flight. */
export function chooseTransport(
  request: ClientRequest,
  state: SessionState,
  { allowsLanes, hasSharedLogin, identity, sendContext: { catalogLookup, textCache } }: TransportContext,
): Transport {
  const { settings } = state;
  if (!allowsLanes || request.progress.needsDedicatedConnection || !isSingleShortExecution(request)) return DEDICATED;
  const hasLocalSettings = state.status !== 'I' && state.classifyRead(request) !== 'standalone';
  if (!(hasLocalSettings ? canRunWithLocalSettings(request, state) : isStatelessRead(request))) return DEDICATED;
  if (settings.receivesLogMessages || mayCacheClientSpecificPlans(request, catalogLookup)) return DEDICATED;
  const localNames = hasLocalSettings
    ? new Set([...state.customSettingNames, ...customSettingNamesDefinedBy(request.effects)])
    : undefined;
  const lane = getLaneProfile(settings.current, localNames);
  const checkout = decideCheckout(
    lane.checkout,
    describeSessionForCheckout(state, identity),
    describeRequestForCheckout(request, state, true),
    catalogLookup.snapshot,
  );
  if (checkout.kind !== 'use') return DEDICATED;
  const { statement } = request.messages[0] as ClientMessage;
  const mayShare =
    !hasLocalSettings &&
    request.progress.mayShare &&
    hasSharedLogin &&
    !state.pins.isPinned &&
    // A read would wait for the timeout of the identical read, and then for its own.
    !settings.hasTimeout &&
    isShareableRead(request) &&
    (statement === null || textCache.isReusable(statement.text));
  return { mayShare, lane: request.texts.every(hasBeenQuickAndSmall) ? lane : null };
}

/** Returns true for one complete statement, executed once, whose messages leave no state on their connection. */
const isSingleShortExecution = (request: ClientRequest): boolean =>
  request.complete &&
  !request.hasNextPart &&
  request.statements.length === 1 &&
  request.bytes <= MAX_REQUEST_BYTES &&
  request.messages.length <= MAX_REQUEST_MESSAGES &&
  (request.kind === 'query' || request.messages.every(isStatelessMessage));

const isStatelessRead = ({ destination, effects, texts }: ClientRequest): boolean =>
  destination === 'replica' &&
  effects.length === 0 &&
  texts.every(text => text.parsed.isMultiplexable && !readsConnectionAddress(text));

/** Returns true for `SELECT set_config('a.b', …, true)`, which unlike SET LOCAL needs no transaction block. */
const setsLocalCustomSettings = ({ effects, texts }: ClientRequest): boolean =>
  effects.length > 0 &&
  effects.every(
    effect => effect.kind === 'set-config' && effect.scope === 'transaction' && effect.name?.includes('.'),
  ) &&
  texts.every(({ parsed }) => parsed.onlySetsConstants && parsed.statements.every(({ kind }) => kind === 'read'));

/**
 * Returns true if the transaction has only set custom settings, as for row-level security, and the request sets another
 * or reads. A lane repeats those calls ahead of the request, in its implicit transaction, so they end at its Sync.
 */
function canRunWithLocalSettings(request: ClientRequest, state: SessionState): boolean {
  const { transaction } = state;
  if (state.status !== 'T' || !state.canRepeatSetupUnseen || state.isolation !== state.settings.defaultIsolation)
    return false;
  const { recordedRequests } = transaction!;
  // PostgreSQL 18 does not commit after an Execute and a Query (findings/query-after-execute-does-not-commit.sh).
  if (recordedRequests.length > (request.kind === 'query' ? 0 : MAX_LOCAL_SETTING_REQUESTS)) return false;
  if (!recordedRequests.every(each => setsLocalCustomSettings(each.request))) return false;
  return setsLocalCustomSettings(request)
    ? isSetupRequest(request) && transaction!.hasRoomForSetup(request.bytes)
    : isStatelessRead(request) && isPlainReadRequest(request);
}

function isStatelessMessage(message: ClientMessage): boolean {
  const { type, statement } = message;
  if (statement === null) return type === FrontendMessageType.sync;
  if (type === FrontendMessageType.execute) return getRowLimit(message) === 0;
  return type !== FrontendMessageType.close && hasValidStatementName(message);
}

function hasBeenQuickAndSmall({ runStats }: StatementCacheEntry): boolean {
  return (
    runStats.runCount >= MIN_RUNS_BEFORE_MULTIPLEXING &&
    runStats.meanDurationMs <= MAX_MEAN_DURATION_MS &&
    runStats.meanResponseBytes <= MAX_MEAN_RESPONSE_BYTES &&
    !runStats.failedAsReadOnly
  );
}

/**
 * Returns true if the statement queries the connection's network address. A lane may use a Unix socket, which has no
 * such address.
 */
function readsConnectionAddress({ parsed }: StatementCacheEntry): boolean {
  for (const { name } of parsed.functions)
    if (name.startsWith('inet_server_') || name.startsWith('inet_client_')) return true;
  return false;
}

/**
 * Returns true if a stateless read may share an execution. It must run one statement once in the
 * unnamed portal, and the statement's result must be repeatable and not known to be large.
 */
export function isShareableRead({ kind, messages, texts: [text], progress }: ClientRequest): boolean {
  if (text === undefined || !text.parsed.isShareable || progress.usedStaleCatalog) return false;
  if (text.runStats.meanResponseBytes > MAX_SHARED_RESPONSE_BYTES / 2) return false;
  if (kind === 'query') return true;
  const { type: firstType, statement } = messages[0] as ClientMessage;
  if (firstType !== FrontendMessageType.parse && statement?.backendStatement == null) return false;
  let bindCount = 0;
  for (let i = 0; i < messages.length - 1; i++) {
    const { type, chunk, start, statement: other } = messages[i] as ClientMessage;
    if (other !== statement) return false;
    if (type === FrontendMessageType.bind && (++bindCount > 1 || chunk[start + FRAME_HEADER_BYTES] !== 0)) return false;
  }
  return bindCount === 1;
}
