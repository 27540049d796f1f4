// The CLI's client for a cluster's HTTP API. Translates transport failures and error responses into UnderstudyError.

import type { ActivityResponse, ClientFilter, StopResult } from '@understudy/core/activity';
import {
  type ClusterEvent,
  ERROR_CATALOG,
  type ErrorCode,
  type JsonShape,
  objectShape,
  parseJsonWithShape,
  UnderstudyError,
} from '@understudy/core/cluster';
import { EventSourceParserStream } from 'eventsource-parser/stream';
import type { ExternalProxyStatus } from '../../api/external-proxy-status.ts';
import type { OperationResult, StatementQuery } from '../../api/facade.ts';
import responseSchemas from '../../api/response-schemas.json' with { type: 'json' };
import type {
  ApiResponses,
  ErrorResponse,
  IndexStatisticsResponse,
  OperationPlanResponse,
  ResourceUsageResponse,
  SettingsResponse,
  StatementStatisticsResponse,
  StatusDocument,
  TermHistoryResponse,
  TourChapter,
  TourStatus,
} from '../../api/types.ts';
import { formatHostPort } from '../../cluster-dir/ports.ts';
import { errorMessage } from '../output/failure.ts';
import { createFetchWithCa, type Fetch, type FetchInit } from './https-fetch.ts';

export type SqlConnectionTarget = 'router' | 'primary' | 'replica';

export interface SqlTargetOptions {
  readonly role: SqlConnectionTarget;
  readonly member?: string;
}

/** Timeout for GET requests. The API answers them from memory, so a request that takes longer than this has hung. */
export const GET_TIMEOUT_MS = 5000;
/** A longer message ends an event stream. The API sends only short lines of JSON. */
const MAX_MESSAGE_CHARACTERS = 1_000_000;
/**
 * Timeout for GET /load, which queries the PostgreSQL servers. The timeout is short so that a hung server does not
 * delay `understudy status`.
 */
const RESOURCE_USAGE_TIMEOUT_MS = 1000;
/** Timeout for GET /plan, which may wait for the agents' reports and query servers. */
const PLAN_TIMEOUT_MS = 60_000;
/** The server gives each member a minute. */
const INDEX_STATISTICS_TIMEOUT_MS = 90_000;
/** How long after an operation's own timeout the client still waits for the response. */
const OPERATION_GRACE_MS = 5000;
const PROXY_STATUS_SHAPE = objectShape({ verdict: 'string', members: 'array', router: 'object' });

/**
 * Client of one cluster's HTTP API, with or without a token. Connection failures and error responses are thrown as
 * UnderstudyError.
 */
export class ApiClient {
  readonly url: string;
  readonly #token: string | null;

  readonly #fetch: Fetch;

  /**
   * `ca` is the PEM certificate of the authority that must have signed the API's certificate. If `ca` is null, the
   * system's trust store is used.
   */
  constructor(url: string, token: string | null, ca: string | null = null) {
    this.url = url.replace(/\/+$/, '');
    this.#token = token;
    this.#fetch = createFetchWithCa(ca);
  }

  async status(): Promise<StatusDocument> {
    const status = await this.clusterOrProxyStatus();
    if (!('kind' in status)) return status;
    const why = `${this.url} is a proxy for external servers, which offers only status and explain`;
    throw new UnderstudyError('bad-usage', { why, help: 'understudy proxy --help' });
  }

  /** Like `status`, for the commands that also work with a proxy for external servers. */
  async clusterOrProxyStatus(): Promise<StatusDocument | ExternalProxyStatus> {
    const text = await (await this.#request('/status', { signal: AbortSignal.timeout(GET_TIMEOUT_MS) })).text();
    const isProxy = 'kind' in this.#parse<object>(text, { type: 'object' });
    return this.#parse(text, isProxy ? PROXY_STATUS_SHAPE : responseSchemas.Status);
  }

  async connectionUrl(role: SqlConnectionTarget | 'agent'): Promise<string> {
    return (await this.#getJson('Url', `/url?role=${role}`)).url;
  }

  /** Like {@link connectionUrl}, but `member` names one server. Throws `unknown-member` or `bad-option`. */
  async connectionUrlOf({ role, member }: SqlTargetOptions, command: string): Promise<string> {
    if (member === undefined) return await this.connectionUrl(role);
    if (role !== 'router')
      throw new UnderstudyError('bad-option', { option: '--member', why: 'use either --member or --role', command });
    const { members } = await this.status();
    const found = members.find(({ id }) => id === member);
    if (!found)
      throw new UnderstudyError('unknown-member', { id: member, members: members.map(({ id }) => id).join(', ') });
    return Object.assign(new URL(await this.connectionUrl('router')), { host: formatHostPort(found.host, found.port) })
      .href;
  }

  async events(afterId: number, limit: number): Promise<readonly ClusterEvent[]> {
    return (await this.#getJson('Events', `/events?after=${afterId}&limit=${limit}`)).events;
  }

  async history(): Promise<TermHistoryResponse> {
    return await this.#getJson('History', '/history');
  }

  /**
   * Fetches GET /load. Returns null if no response arrives in time or the response is an error, for example if a
   * PostgreSQL server hangs.
   */
  async resourceUsage(timeoutMs: number = RESOURCE_USAGE_TIMEOUT_MS): Promise<ResourceUsageResponse | null> {
    return await this.#getJson('Load', '/load', timeoutMs).catch(() => null);
  }

  /** Fetches the dry-run plan of an operation. Undefined parameters are omitted. */
  async plan(
    query: Readonly<Record<string, string | undefined>>,
    timeoutMs: number = PLAN_TIMEOUT_MS,
  ): Promise<OperationPlanResponse> {
    const params = new URLSearchParams();
    for (const [name, value] of Object.entries(query)) if (value !== undefined) params.set(name, value);
    return await this.#getJson('Plan', `/plan?${params}`, timeoutMs);
  }

  async settings(): Promise<SettingsResponse> {
    return await this.#getJson('Settings', '/settings', PLAN_TIMEOUT_MS);
  }

  async activity(query: ClientFilter & { limit: number | undefined }, timeoutMs: number): Promise<ActivityResponse> {
    const params = new URLSearchParams();
    for (const [name, value] of Object.entries(query)) if (value !== undefined) params.set(name, String(value));
    return await this.#getJson('Activity', `/activity?${params}`, timeoutMs);
  }

  async statementStatistics(query: StatementQuery): Promise<StatementStatisticsResponse> {
    const given = Object.entries(query).filter(([, value]) => value !== undefined);
    const path = `/statement-statistics?${new URLSearchParams(given)}`;
    return await this.#getJson('StatementStatistics', path, PLAN_TIMEOUT_MS);
  }

  async indexStatistics(database: string | undefined): Promise<IndexStatisticsResponse> {
    const query = database === undefined ? '' : `?${new URLSearchParams({ database })}`;
    return await this.#getJson('IndexStatistics', `/index-statistics${query}`, INDEX_STATISTICS_TIMEOUT_MS);
  }

  /** Returns the text of the access rules, or null if the cluster has none. */
  async accessRules(): Promise<string | null> {
    return (await this.#getJson('Access', '/access')).rules;
  }

  async isReadableWithoutToken(): Promise<boolean> {
    const response = await this.#fetch(`${this.url}/history`, {
      headers: {},
      signal: AbortSignal.timeout(GET_TIMEOUT_MS),
    });
    await response.text();
    return response.ok;
  }

  async tour(): Promise<TourStatus> {
    return await this.#getJson('Tour', '/tour');
  }

  /** Runs a chapter of the tour and waits until it has finished. */
  async playChapter(id: string, timeoutMs: number): Promise<TourChapter> {
    const path = `/tour/chapters/${encodeURIComponent(id)}`;
    const response = await this.#request(path, { method: 'POST', signal: AbortSignal.timeout(timeoutMs) });
    return this.#parse(await response.text(), responseSchemas.TourChapter);
  }

  /** Performs an operation and waits for its outcome. */
  async performOperation(
    method: 'POST' | 'DELETE',
    path: string,
    body: object,
    timeoutMs: number,
  ): Promise<OperationResult> {
    return await this.#perform('OperationResult', method, path, body, timeoutMs);
  }

  async apply(request: object, timeoutMs: number): Promise<ApiResponses['Apply']> {
    return await this.#perform('Apply', 'POST', '/apply', request, timeoutMs);
  }

  async stopClients(request: object, timeoutMs: number): Promise<StopResult> {
    return await this.#perform('StoppedClients', 'POST', '/activity', request, timeoutMs);
  }

  async stopTour(timeoutMs: number): Promise<void> {
    await this.#perform('Tour', 'DELETE', '/tour', {}, timeoutMs);
  }

  async #perform<Name extends keyof ApiResponses>(
    name: Name,
    method: 'POST' | 'DELETE',
    path: string,
    body: object,
    timeoutMs: number,
  ): Promise<ApiResponses[Name]> {
    const response = await this.#request(path, {
      method,
      body: JSON.stringify({ ...body, timeoutMs }),
      headers: { 'content-type': 'application/json' },
      signal: AbortSignal.timeout(timeoutMs + OPERATION_GRACE_MS),
    });
    const what = `the answer of ${this.url} to a request that may have been carried out`;
    return this.#parse(await response.text(), responseSchemas[name], what);
  }

  /** Yields the events after `afterId`, and null for each other message, until the connection closes. */
  async *eventStream(afterId: number, signal: AbortSignal): AsyncGenerator<ClusterEvent | null> {
    const response = await this.#request(`/events?after=${afterId}`, {
      headers: { accept: 'text/event-stream' },
      signal,
    });
    const messages = response
      .body!.pipeThrough(new TextDecoderStream())
      .pipeThrough(new EventSourceParserStream({ maxBufferSize: MAX_MESSAGE_CHARACTERS }));
    for await (const { event, data } of messages)
      yield event === undefined
        ? this.#parse<ClusterEvent>(data, responseSchemas.Events.properties.events.items)
        : null;
  }

  async #getJson<Name extends keyof ApiResponses>(
    name: Name,
    path: string,
    timeoutMs: number = GET_TIMEOUT_MS,
  ): Promise<ApiResponses[Name]> {
    const response = await this.#request(path, { signal: AbortSignal.timeout(timeoutMs) });
    return this.#parse(await response.text(), responseSchemas[name]);
  }

  /** The server may run another version. The schemas are generated from the types of this one. */
  #parse<T>(text: string, shape: JsonShape, what = `the answer of ${this.url}`): T {
    try {
      return parseJsonWithShape<T>(text, shape);
    } catch (error) {
      throw new UnderstudyError('format-unknown', { what, why: errorMessage(error) });
    }
  }

  async #request(path: string, init: Omit<FetchInit, 'headers'> & Partial<FetchInit>): Promise<Response> {
    const authorization: Record<string, string> =
      this.#token === null ? {} : { authorization: `Bearer ${this.#token}` };
    let response: Response;
    try {
      response = await this.#fetch(`${this.url}${path}`, { ...init, headers: { ...init.headers, ...authorization } });
    } catch (error) {
      if (isCertificateError(error))
        throw new UnderstudyError('api-untrusted', { url: this.url, why: describeFetchError(error) }, { cause: error });
      throw new UnderstudyError('api-unreachable', { url: this.url, why: describeFetchError(error) }, { cause: error });
    }
    if (response.ok) return response;
    throw await parseErrorResponse(response);
  }
}

/** Node.js error codes for OpenSSL's certificate verification failures. */
const CERTIFICATE_ERROR =
  /^(DEPTH_ZERO_SELF_SIGNED_CERT|SELF_SIGNED_CERT_IN_CHAIN|UNABLE_TO_.*|CERT_.*|ERR_TLS_CERT_ALTNAME_INVALID)$/;

function isCertificateError(error: unknown): boolean {
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  return CERTIFICATE_ERROR.test((cause as NodeJS.ErrnoException).code ?? '');
}

/**
 * Returns the reason why a fetch failed. The error's own message is only "fetch failed", so the reason is taken from
 * its `cause`.
 */
function describeFetchError(error: unknown): string {
  if (error instanceof Error && error.name === 'TimeoutError') return 'no answer in time';
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  return errorMessage(cause) || (cause as NodeJS.ErrnoException).code || 'no connection';
}

async function parseErrorResponse(response: Response): Promise<UnderstudyError> {
  const body = (await response.json().catch(() => null)) as Partial<ErrorResponse> | null;
  const error = body?.error;
  if (error && Object.hasOwn(ERROR_CATALOG, error.code))
    return new UnderstudyError(error.code as ErrorCode, error.details);
  if (typeof error?.message === 'string' && typeof error.action === 'string')
    return new UnderstudyError('other-version-error', { message: error.message, action: error.action });
  return new UnderstudyError('api-refused', { why: `HTTP status ${response.status}` });
}
