// The dashboard's client for the cluster's HTTP API.

import type { ActivityResponse, StopRequest } from '@understudy/core/activity';
import type { ClusterEvent } from '@understudy/core/cluster';
import { createParser, type EventSourceMessage } from 'eventsource-parser';
import type {
  ErrorResponse,
  OperationPlanResponse,
  ResourceUsageResponse,
  StatementSample,
  StatementStatisticsResponse,
  StatusDocument,
  StatusSamplesResponse,
  TermHistoryResponse,
  TourStatus,
} from '../../../server/src/api/types.ts';
import { type DashboardOperation, toApiRequest, toDryRunPath } from './operation.ts';

/** A failed request, with the code and message from the API's error catalogue. */
export class ApiError extends Error {
  /** The HTTP status, or 0 if there was no response. */
  readonly status: number;
  readonly code: string;
  /** The suggested remedy for the error. May be empty. */
  readonly action: string;

  constructor(status: number, code: string, message: string, action: string) {
    super(message);
    this.name = 'ApiError';
    this.status = status;
    this.code = code;
    this.action = action;
  }
}

/** The result of a successful operation. */
export interface OperationOutcome {
  readonly message: string;
}

/** Timeout for read requests. Operations such as a switchover have no client-side timeout. */
const REQUEST_TIMEOUT_MS = 5000;
/**
 * The server writes to a stream at least every 15 s. A stream that stays idle for longer than this timeout is
 * considered dead.
 */
const STREAM_IDLE_TIMEOUT_MS = 40_000;
/** A longer message ends an event stream. The API sends only short lines of JSON. */
const MAX_MESSAGE_CHARACTERS = 1_000_000;
/** Number of past events to request when the page opens. */
const INITIAL_EVENT_COUNT = 1000;

let defaultHeaders: Readonly<Record<string, string>> = {};
let onDefaultTokenRefused: (() => void) | undefined;

/**
 * Sets the token for all requests. The API may need it for reading, and for example statements. `onRefused` is called
 * when any request shows that the token is wrong.
 */
export function setDefaultToken(token: string | null, onRefused: () => void): void {
  defaultHeaders = token === null ? {} : { authorization: `Bearer ${token}` };
  onDefaultTokenRefused = onRefused;
}

/**
 * Returns the API's reason to refuse the token, or null. A cluster and a proxy both have the list of clients, and it
 * always needs the token. A list that fails for another reason must not lock the operator out.
 */
export async function findTokenRefusal(token: string): Promise<string | null> {
  // A header cannot carry other characters, so the request would fail before the API sees it.
  if (/[^ -~]/.test(token)) return 'The token is wrong.';
  return await getJson('activity?limit=0', { authorization: `Bearer ${token}` }).then(
    () => null,
    ({ status, message }: ApiError) => (status === 401 || status === 403 ? message : null),
  );
}

export async function fetchStatus(): Promise<StatusDocument> {
  return (await getJson('status')) as StatusDocument;
}

export async function fetchResourceUsage(): Promise<ResourceUsageResponse> {
  return (await getJson('load')) as ResourceUsageResponse;
}

export async function fetchStatementStatistics(token: string): Promise<StatementStatisticsResponse> {
  return (await getJson('statement-statistics', { authorization: `Bearer ${token}` })) as StatementStatisticsResponse;
}

/** Has no timeout of its own: the server limits its waits for the routers and the members. */
export async function fetchActivity(query: Record<string, string>): Promise<ActivityResponse> {
  return (await parseResponse(await send(`activity?${new URLSearchParams(query)}`, {}))) as ActivityResponse;
}

export async function stopActivity(body: StopRequest): Promise<OperationOutcome> {
  const request = {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(body),
  };
  return (await parseResponse(await send('activity', request))) as OperationOutcome;
}

export async function fetchTermHistory(): Promise<TermHistoryResponse> {
  return (await getJson('history')) as TermHistoryResponse;
}

export async function fetchStatusSamples(): Promise<StatusSamplesResponse> {
  return (await getJson('samples')) as StatusSamplesResponse;
}

export async function fetchOperationPlan(operation: DashboardOperation): Promise<OperationPlanResponse> {
  return (await getJson(toDryRunPath(operation))) as OperationPlanResponse;
}

export async function performOperation(operation: DashboardOperation, token: string): Promise<OperationOutcome> {
  const { method, path, body } = toApiRequest(operation);
  const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
  return (await parseResponse(await send(path, { method, headers, body: JSON.stringify(body) }))) as OperationOutcome;
}

/**
 * Streams the events after `afterId`. If `afterId` is null, starts with the most recent events. Throws when the
 * signal aborts or the connection ends.
 */
export async function streamEvents(
  afterId: number | null,
  signal: AbortSignal,
  onEvents: (events: readonly ClusterEvent[]) => void,
): Promise<never> {
  const headers: Record<string, string> = { accept: 'text/event-stream' };
  if (afterId !== null) headers['last-event-id'] = String(afterId);
  return await readStream(`events?limit=${INITIAL_EVENT_COUNT}`, headers, signal, messages => {
    const events = messages.filter(message => message.id !== undefined);
    if (events.length > 0) onEvents(events.map(message => JSON.parse(message.data) as ClusterEvent));
  });
}

/**
 * Streams samples of routed statements. `onSamples` is first called, with none, when the stream has opened. Throws when
 * the signal aborts or the connection ends.
 */
export async function streamStatementSamples(
  token: string,
  signal: AbortSignal,
  onSamples: (samples: readonly StatementSample[]) => void,
): Promise<never> {
  const headers = { accept: 'text/event-stream', authorization: `Bearer ${token}` };
  return await readStream('statements', headers, signal, messages => {
    onSamples(messages.map(({ data }) => JSON.parse(data) as StatementSample));
  });
}

export async function fetchTour(): Promise<TourStatus> {
  return (await getJson('tour')) as TourStatus;
}

/**
 * Sends a request that starts the guided tour, plays a chapter, or stops the tour. Resolves when the server has
 * completed the request.
 */
export async function sendTourRequest(method: 'POST' | 'DELETE', path: string, token: string): Promise<void> {
  await parseResponse(await send(path, { method, headers: { authorization: `Bearer ${token}` } }));
}

/** The browser's EventSource cannot start at an earlier event, and does not report why a connection failed. */
async function readStream(
  path: string,
  headers: Readonly<Record<string, string>>,
  signal: AbortSignal,
  onMessages: (messages: readonly EventSourceMessage[]) => void,
): Promise<never> {
  const abortController = new AbortController();
  const response = await send(path, { headers, signal: AbortSignal.any([signal, abortController.signal]) });
  if (!response.ok || response.body === null) await parseResponse(response);
  onMessages([]);
  const messages: EventSourceMessage[] = [];
  const parser = createParser({
    maxBufferSize: MAX_MESSAGE_CHARACTERS,
    onEvent: message => messages.push(message),
    onError: error => abortController.abort(error),
  });
  const [decoder, reader] = [new TextDecoder(), response.body!.getReader()];
  for (;;) {
    const timer = setTimeout(() => abortController.abort(), STREAM_IDLE_TIMEOUT_MS);
    const { done, value } = await reader.read().finally(() => clearTimeout(timer));
    if (done) throw new ApiError(0, 'stream-ended', 'the stream ended', '');
    parser.feed(decoder.decode(value, { stream: true }));
    onMessages(messages.splice(0));
  }
}

async function getJson(path: string, headers: Readonly<Record<string, string>> = {}): Promise<unknown> {
  return await parseResponse(await send(path, { headers, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) }));
}

async function send(path: string, init: RequestInit): Promise<Response> {
  try {
    const headers = new Headers({ ...defaultHeaders, ...init.headers });
    const response = await fetch(path, { ...init, headers });
    if (response.status === 401 && headers.get('authorization') === defaultHeaders['authorization'])
      onDefaultTokenRefused?.();
    return response;
  } catch (error) {
    const reason =
      error instanceof DOMException && error.name === 'TimeoutError' ? 'no answer in time' : 'no connection';
    throw new ApiError(0, 'no-contact', reason, 'Is the cluster running? See `understudy status`.');
  }
}

async function parseResponse(response: Response): Promise<unknown> {
  const payload: unknown = await response.json().catch(() => null);
  if (response.ok) return payload;
  const { error } = (payload ?? {}) as Partial<ErrorResponse>;
  throw new ApiError(
    response.status,
    error?.code ?? 'http',
    error?.message ?? `The server answered ${response.status}.`,
    error?.action ?? '',
  );
}
