// Decides how a read reaches its server: on a connection of the session's own, on a lane, or by sharing the execution
// of an identical read.

import { decideCheckout, type SessionIdentity } from '@understudy/core/routing';
import type { StatementCacheEntry } from '@understudy/core/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType } from '@understudy/wire';
import { MAX_SHARED_RESPONSE_BYTES } from '../lanes/identical-reads.ts';
import { describeLaneForCheckout } from '../lanes/lane-checkout.ts';
import { type ClientMessage, type ClientRequest, hasValidStatementName } from '../requests/client-request.ts';
import { getRowLimit } from '../requests/portals.ts';
import { mayCacheClientSpecificPlans, type SendContext } from '../requests/send-request.ts';
import { describeRequestForCheckout, describeSessionForCheckout } from './checkout-facts.ts';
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

export interface Transport {
  /** True if the read may wait for an identical read, and take a copy of its response. */
  readonly mayShare: boolean;
  /** The kind of connection on which the read runs otherwise. */
  readonly connection: 'lane' | 'dedicated';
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

const DEDICATED: Transport = { mayShare: false, connection: 'dedicated' };

/** Chooses the transport for a read of a session that has nothing in flight. */
export function chooseTransport(
  request: ClientRequest,
  state: SessionState,
  { allowsLanes, hasSharedLogin, identity, sendContext: { catalogLookup, textCache } }: TransportContext,
): Transport {
  const { settings } = state;
  if (!allowsLanes || request.progress.needsDedicatedConnection || !isStatelessRead(request)) return DEDICATED;
  if (state.status !== 'I' && state.classifyRead(request) !== 'standalone') return DEDICATED;
  if (settings.receivesLogMessages || mayCacheClientSpecificPlans(request, catalogLookup)) return DEDICATED;
  const checkout = decideCheckout(
    describeLaneForCheckout(settings.current),
    describeSessionForCheckout(state, identity),
    describeRequestForCheckout(request, state, true),
    catalogLookup.snapshot,
  );
  if (checkout.kind !== 'use') return DEDICATED;
  const { statement } = request.messages[0] as ClientMessage;
  const mayShare =
    request.progress.mayShare &&
    hasSharedLogin &&
    !state.pins.isPinned &&
    // A read would wait for the timeout of the identical read, and then for its own.
    !settings.hasTimeout &&
    isShareableRead(request) &&
    (statement === null || textCache.isReusable(statement.text));
  return { mayShare, connection: request.texts.every(hasBeenQuickAndSmall) ? 'lane' : 'dedicated' };
}

/** Returns true for one complete, plain read, executed once, that neither needs nor leaves state on its connection. */
const isStatelessRead = (request: ClientRequest): boolean =>
  request.complete &&
  !request.hasNextPart &&
  request.destination === 'replica' &&
  request.statements.length === 1 &&
  request.effects.length === 0 &&
  request.bytes <= MAX_REQUEST_BYTES &&
  request.messages.length <= MAX_REQUEST_MESSAGES &&
  request.texts.every(text => text.parsed.isMultiplexable && !readsConnectionAddress(text)) &&
  (request.kind === 'query' || request.messages.every(isStatelessMessage));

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
  if (text === undefined || !text.parsed.isShareable || progress.mustReparse || progress.usedStaleCatalog) return false;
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
