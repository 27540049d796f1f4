// A minimal client for etcd's v3 JSON gateway, with failover between nodes, authentication and streaming responses.

import { type ClientRequest, Agent as HttpAgent, request as httpRequest, type IncomingMessage } from 'node:http';
import { Agent as HttpsAgent, request as httpsRequest } from 'node:https';
import { createSecureContext } from 'node:tls';

/** The CA certificate to trust and the client certificate to present, in PEM format. */
export interface EtcdTls {
  readonly ca: string;
  readonly cert: string | null;
  readonly key: string | null;
}

/** Connection options for an etcd cluster (version 3.4 or later). */
export interface EtcdOptions {
  /** One URL per etcd node, such as `https://host:2379`. */
  readonly endpoints: readonly string[];
  /** Null for plain HTTP, or for HTTPS with the default trust store of Node.js. */
  readonly tls: EtcdTls | null;
  /** Credentials for etcd's own authentication. */
  readonly login: { readonly user: string; readonly password: string } | null;
  /** Timeout for one node, after which the next node is tried. */
  readonly attemptTimeoutMs: number;
}

/** What a client presents to etcd. */
export type EtcdCredentials = Pick<EtcdOptions, 'tls' | 'login'>;

/**
 * A failed etcd request, of one of two kinds:
 * - `unreachable`: no node returned a result. The request may have taken effect, or may still take effect later.
 * - `refused`: etcd rejected the request, which therefore had no effect.
 */
export class EtcdError extends Error {
  readonly kind: 'unreachable' | 'refused';
  /** The gRPC status code, if etcd returned one. */
  readonly status: number | null;

  constructor(kind: EtcdError['kind'], message: string, status: number | null = null, options?: ErrorOptions) {
    super(message, options);
    this.name = 'EtcdError';
    this.kind = kind;
    this.status = status;
  }
}

/**
 * gRPC status codes (google.golang.org/grpc/codes). Those in `NON_RETRYABLE_CODES` are not retried, because any other
 * node would return the same error.
 */
const GRPC_INVALID_ARGUMENT = 3;
export const GRPC_NOT_FOUND = 5;
const GRPC_UNAUTHENTICATED = 16;
const NON_RETRYABLE_CODES: ReadonlySet<number> = new Set([GRPC_INVALID_ARGUMENT, GRPC_NOT_FOUND, 6, 7, 9, 11, 12]);
/**
 * Matches etcd's errors for an auth token that the node does not recognize, or that was issued before the users or
 * roles last changed.
 */
const STALE_TOKEN_ERROR = /auth token|revision of auth store is old|user name is empty/;
/** With a client certificate, etcd takes a request without a token for one of a user without a name. */
const NO_LOGIN_ERROR = /permission denied|user name not found|user not found/;

/** A learner refuses most requests. Since 3.6 it uses a code that is otherwise final (api/v3rpc/rpctypes/error.go). */
const LEARNER_ERROR = /not supported for learner/;
/** A read also asks the next node when it has had no answer for this long. */
const HEDGE_AFTER_MS = 50;
/** A node that owes the answer to a write, or an event of a watch, is probed this often. */
const PROBE_INTERVAL_MS = 100;
/** A node is given up if it has still not answered a read this long after another node has. */
const GIVE_UP_AFTER_MS = 400;

const MAX_RESPONSE_BYTES = 8 * 1024 * 1024;
/**
 * The path of the login request. This request gets extra time, because etcd checks the password with bcrypt, which is
 * slow on purpose. The extra time follows the last login's duration, because a failover may be waiting for a login that
 * was lost with etcd's leader.
 */
const LOGIN_PATH = 'auth/authenticate';
const MAX_EXTRA_LOGIN_MS = 5000;
/** The only request outside the v3 API. It lists the top level of the v2 API's separate key space. */
const V2_KEYS_PATH = '../v2/keys';

/** Callbacks for a streaming response, which has one JSON document per line. */
export interface EtcdStreamHandlers {
  onLine(line: unknown): void;
  /** Called exactly once, including after `close`. */
  onEnd(error: Error): void;
}

export interface EtcdStream {
  readonly endpoint: string;
  close(reason: Error): void;
}

/** A request to one node. */
interface Attempt {
  readonly endpoint: string;
  readonly controller: AbortController;
}

/**
 * Sends each request to one etcd node after another until one responds. A node that fails moves to the end of the list.
 */
export class EtcdGateway {
  readonly #options: EtcdOptions;
  #tls: EtcdTls | null;
  #httpAgent: HttpAgent;
  #endpoints: readonly string[];
  readonly #streams = new Set<EtcdStream>();
  /** The discovered endpoints that have answered `checkNodes`. */
  readonly #reached = new Set<string>();
  readonly #probeKey: string | null;
  /** The endpoints for which a probe is in flight. */
  readonly #probed = new Set<string>();
  readonly #attempts = new Set<Attempt>();
  /** The highest term of etcd's leaders that an answer has shown. */
  #raftTerm: number | null = null;
  #token: string | null = null;
  #lastLoginMs = Number.POSITIVE_INFINITY;
  #closed = false;

  /**
   * @param probeKey A key that this client may read, in base64. With it, the gateway finds out why a `call` is late
   *   and need not wait for the timeout. Such a call must be safe to repeat.
   */
  constructor(options: EtcdOptions, probeKey: string | null = null) {
    this.#probeKey = probeKey;
    this.#options = options;
    this.#endpoints = options.endpoints;
    this.#tls = options.tls;
    this.#httpAgent = this.#createHttpAgent();
  }

  /**
   * Switches to new certificates once a node has accepted them. Running requests and open streams are unaffected,
   * because etcd checks certificates only when a connection is established.
   *
   * @throws `EtcdError` if no node accepts the certificates, or the error from Node.js if they are malformed. In both
   *   cases the old certificates stay in use.
   */
  async useTls(tls: EtcdTls): Promise<void> {
    createSecureContext(tlsOptions(tls));
    await Promise.any(this.#options.endpoints.map(endpoint => this.#testCertificates(endpoint, tls))).catch(
      (error: AggregateError) => {
        throw error.errors.at(-1);
      },
    );
    const previousAgent = this.#httpAgent;
    this.#tls = tls;
    this.#httpAgent = this.#createHttpAgent();
    previousAgent.maxFreeSockets = 0;
    for (const sockets of Object.values(previousAgent.freeSockets))
      for (const socket of sockets ?? []) socket.destroy();
  }

  #createHttpAgent(): HttpAgent {
    const limits = { keepAlive: true, maxSockets: 16, maxFreeSockets: 4 };
    const secure = this.#options.endpoints.some(endpoint => endpoint.startsWith('https:'));
    return secure ? new HttpsAgent({ ...limits, ...tlsOptions(this.#tls) }) : new HttpAgent(limits);
  }

  /**
   * Tests whether a node accepts the certificates. Any HTTP response counts as success, because a node that rejects a
   * certificate closes the connection without responding.
   */
  #testCertificates(endpoint: string, tls: EtcdTls): Promise<void> {
    return new Promise((resolve, reject) => {
      const options = { ...tlsOptions(tls), agent: false as const, timeout: this.#options.attemptTimeoutMs };
      const request = httpsRequest(new URL('/version', endpoint), options, response => {
        response.resume();
        response.on('error', () => undefined);
        resolve();
      });
      request.on('timeout', () => request.destroy(new Error(`no answer within ${this.#options.attemptTimeoutMs} ms`)));
      request.on('error', cause =>
        reject(new EtcdError('unreachable', `${endpoint}: ${cause.message}`, null, { cause })),
      );
      request.end();
    });
  }

  /** Sends a request to one node after another, until one answers. Throws `EtcdError`. */
  async call<Result>(path: string, body: object): Promise<Result> {
    let lastError = new EtcdError('unreachable', 'etcd has no endpoints');
    for (const endpoint of this.#endpoints) {
      try {
        return await this.#callNode<Result>(endpoint, path, body);
      } catch (failure) {
        if ((failure as EtcdError).kind === 'refused') throw failure;
        lastError = chooseExplanation(lastError, failure as EtcdError);
        this.deprioritize(endpoint);
      }
    }
    throw lastError;
  }

  /** A node passes a write on to its leader, and gives no answer if that leader is lost. The write is then repeated. */
  async #callNode<Result>(endpoint: string, path: string, body: object): Promise<Result> {
    for (;;) {
      const [controller, term] = [new AbortController(), this.#raftTerm];
      const leaderChange = new EtcdError('unreachable', 'the leader of etcd has changed');
      const repeatIfLost = (): void => {
        if (term !== null && this.#raftTerm !== term) controller.abort(leaderChange);
      };
      try {
        return await this.probeUntil(this.#attempt<Result>(endpoint, path, body, controller), endpoint, repeatIfLost);
      } catch (error) {
        if (error !== leaderChange) throw error;
      }
    }
  }

  /**
   * Returns the result of `work`, which depends on this node. While that is late, reads show whether the node is lost,
   * in which case its requests and streams fail. A node that only has a slow disk answers those reads.
   */
  async probeUntil<Result>(work: Promise<Result>, endpoint: string, afterProbe?: () => void): Promise<Result> {
    const probe = (): void => {
      afterProbe?.();
      if (this.#probeKey === null || this.#probed.has(endpoint)) return;
      this.#probed.add(endpoint);
      void this.#race('kv/range', { key: this.#probeKey, count_only: true }, this.#listWithFirst(endpoint))
        .catch(() => undefined)
        .then(() => {
          this.#probed.delete(endpoint);
          afterProbe?.();
        });
    };
    const timer = setInterval(probe, PROBE_INTERVAL_MS);
    return await work.finally(() => clearInterval(timer));
  }

  /**
   * Like `call`, for a request that changes nothing. It asks the next node as soon as one is late, so that a lost
   * machine does not delay it, and the first answer counts.
   */
  async read<Result>(path: string, body: object): Promise<Result> {
    return await this.#race(path, body, this.#endpoints);
  }

  /** Rejects once each node has failed. Until then, those that have failed are asked again: they may be electing. */
  #race<Result>(path: string, body: object, endpoints: readonly string[]): Promise<Result> {
    const { promise, resolve, reject } = Promise.withResolvers<Result>();
    const [asked, failed, answered] = [new Set<string>(), new Set<string>(), new Set<string>()];
    let lastError = new EtcdError('unreachable', 'etcd has no endpoints');
    let isSettled = false;
    let timer: NodeJS.Timeout | undefined;
    const settle = (): void => {
      isSettled = true;
      clearTimeout(timer);
    };
    const ask = (endpoint: string): void => {
      const earlier = [...asked].filter(other => other !== endpoint);
      asked.add(endpoint);
      this.#attempt<Result>(endpoint, path, body).then(
        result => {
          answered.add(endpoint);
          if (!isSettled && earlier.length > 0) this.#overtake(endpoint, earlier, answered);
          settle();
          resolve(result);
        },
        (failure: EtcdError) => {
          const isFirstFailure = !failed.has(endpoint);
          failed.add(endpoint);
          if (failure.kind !== 'refused' && isFirstFailure) this.deprioritize(endpoint);
          if (isSettled) return;
          lastError = failure.kind === 'refused' ? failure : chooseExplanation(lastError, failure);
          if (failure.kind === 'refused' || failed.size === endpoints.length) {
            settle();
            return reject(lastError);
          }
          if (isFirstFailure) askNext();
          setTimeout(() => isSettled || ask(endpoint), HEDGE_AFTER_MS);
        },
      );
    };
    const askNext = (): void => {
      clearTimeout(timer);
      const endpoint = endpoints.find(each => !asked.has(each));
      if (endpoint === undefined) return;
      timer = setTimeout(askNext, HEDGE_AFTER_MS);
      ask(endpoint);
    };
    if (endpoints.length === 0) reject(lastError);
    askNext();
    return promise;
  }

  /** Prefers the node that has answered a read first. The requests to the others fail unless those answer it soon. */
  #overtake(winner: string, others: readonly string[], answered: ReadonlySet<string>): void {
    this.#endpoints = this.#listWithFirst(winner);
    const late = [...this.#attempts].filter(({ endpoint }) => others.includes(endpoint));
    const giveUp = (): void => {
      for (const { endpoint, controller } of late)
        if (!answered.has(endpoint)) controller.abort(new Error(`no answer, although ${winner} answers`));
    };
    setTimeout(giveUp, GIVE_UP_AFTER_MS).unref();
  }

  #listWithFirst(endpoint: string): readonly string[] {
    return [endpoint, ...this.#endpoints.filter(other => other !== endpoint)];
  }

  async #attempt<Result>(
    endpoint: string,
    path: string,
    body: object,
    controller: AbortController = new AbortController(),
  ): Promise<Result> {
    const attempt = { endpoint, controller };
    this.#attempts.add(attempt);
    try {
      const { signal } = controller;
      const result = await this.#withAuthToken(
        endpoint,
        token => this.#post<Result & { header?: { raft_term?: string } }>(endpoint, path, body, token, signal),
        signal,
      );
      const term = result.header?.raft_term;
      if (term !== undefined) this.#raftTerm = Math.max(this.#raftTerm ?? 0, Number(term));
      return result;
    } finally {
      this.#attempts.delete(attempt);
    }
  }

  /** True if a request has needed a login, which shows that etcd's authentication is on. */
  get hasLoggedIn(): boolean {
    return this.#token !== null;
  }

  /** Returns a key of the v2 API, which Patroni may use. Null if the API is off or shows none. Throws `EtcdError`. */
  async findV2Key(): Promise<string | null> {
    const { node } = await this.call<{ node?: { nodes?: { key: string }[] } }>(V2_KEYS_PATH, {});
    return node?.nodes?.[0]?.key ?? null;
  }

  /**
   * Fetches etcd's member list and appends any new nodes to the list of endpoints. This finds replacement machines,
   * which are missing from configuration files written before they joined. Endpoints that are neither configured nor in
   * the member list are dropped. Throws `EtcdError`.
   */
  async discoverEndpoints(): Promise<void> {
    const { members } = await this.call<{ members?: readonly { readonly clientURLs?: readonly string[] }[] }>(
      'cluster/member/list',
      {},
    );
    const configured = this.#options.endpoints;
    const advertised = new Set(
      (members ?? []).flatMap(({ clientURLs = [] }) => clientURLs).filter(url => isUsableEndpoint(url, configured[0]!)),
    );
    const retained = this.#endpoints.filter(endpoint => configured.includes(endpoint) || advertised.has(endpoint));
    this.#endpoints = [...retained, ...[...advertised].filter(endpoint => !retained.includes(endpoint))];
  }

  /**
   * Returns, by name, why nodes of etcd do not work. Leaves out a node whose address is not configured and has never
   * answered, because this machine may have no route to it. Throws `EtcdError` if no node lists the others.
   */
  async checkNodes(): Promise<ReadonlyMap<string, string>> {
    type Member = { readonly name?: string; readonly clientURLs?: readonly string[] };
    const { members = [] } = await this.call<{ members?: readonly Member[] }>('cluster/member/list', {});
    const check = async ({ name, clientURLs = [] }: Member): Promise<[string, string][]> => {
      const url = clientURLs.find(each => this.#endpoints.includes(each));
      if (url === undefined) return [];
      const why = await this.#withAuthToken(url, token =>
        this.#post<{ leader?: string }>(url, 'maintenance/status', {}, token),
      ).then(
        ({ leader = '0' }) => (leader === '0' ? `${url} has no leader` : null),
        // A node that refuses the request for lack of a permission, or as a learner, is working.
        (error: EtcdError) => (error.kind === 'refused' || LEARNER_ERROR.test(error.message) ? null : error.message),
      );
      if (why === null) this.#reached.add(url);
      return why !== null && (this.#reached.has(url) || this.#options.endpoints.includes(url))
        ? [[name || url, why]]
        : [];
    };
    return new Map((await Promise.all(members.map(check))).flat());
  }

  /**
   * Opens a stream to the currently preferred node. The caller should call `deprioritize` if that node turns out not to
   * work. The stream uses the login of the last `call`.
   */
  async stream(path: string, body: object, handlers: EtcdStreamHandlers): Promise<EtcdStream> {
    const endpoint = this.#endpoints[0]!;
    const request = this.#createRequest(endpoint, path, this.#token, false);
    let ended = false;
    const end = (error: Error): void => {
      if (ended) return;
      ended = true;
      this.#streams.delete(stream);
      request.destroy();
      handlers.onEnd(error);
    };
    const stream: EtcdStream = { endpoint, close: end };
    this.#streams.add(stream);
    request.on('error', end);
    request.on('socket', socket => socket.setKeepAlive(true, 1000));
    request.on('response', response => {
      if (response.statusCode !== 200) {
        if (response.statusCode === 401 || response.statusCode === 400) this.#token = null;
        end(new EtcdError('unreachable', `${endpoint} answered ${response.statusCode}`));
        return;
      }
      readLines(response, line => ended || handlers.onLine(line), end);
    });
    request.end(JSON.stringify(body));
    return stream;
  }

  /**
   * Moves an unresponsive node to the end of the list and closes the streams to that node. The streams would otherwise
   * stay open for a long time without delivering data.
   */
  deprioritize(endpoint: string): void {
    this.#endpoints = [...this.#endpoints.filter(other => other !== endpoint), endpoint];
    for (const stream of this.#streams)
      if (stream.endpoint === endpoint) stream.close(new Error(`${endpoint} does not answer`));
  }

  close(): void {
    this.#closed = true;
    this.#httpAgent.destroy();
  }

  /**
   * Runs a request with the auth token. Logs in, once, if etcd asks for that: at first, and after the token has expired
   * or the node was restarted. Requests that need no login thus work without a quorum, and before there are users.
   */
  async #withAuthToken<Result>(
    endpoint: string,
    send: (token: string | null) => Promise<Result>,
    signal?: AbortSignal,
  ): Promise<Result> {
    const { login } = this.#options;
    if (!login) return await send(null);
    const cachedToken = this.#token;
    try {
      return await send(cachedToken);
    } catch (error) {
      const { status, message } = error as EtcdError;
      const lacksLogin = cachedToken === null && NO_LOGIN_ERROR.test(message);
      if (status !== GRPC_UNAUTHENTICATED && !STALE_TOKEN_ERROR.test(message) && !lacksLogin) throw error;
    }
    if (this.#token === cachedToken) this.#token = null;
    const startedAtMs = performance.now();
    const { token } = await this.#post<{ token: string | null }>(
      endpoint,
      LOGIN_PATH,
      { name: login.user, password: login.password },
      null,
      signal,
    )
      .catch((error: Error) => {
        // While other members set up the roles, etcd refuses requests in flight, although it takes no login yet.
        if (error.message.includes('authentication is not enabled')) return { token: null };
        throw error;
      })
      .finally(() => {
        this.#lastLoginMs = performance.now() - startedAtMs;
      });
    this.#token = token;
    return await send(token);
  }

  #post<Result>(
    endpoint: string,
    path: string,
    body: object,
    token: string | null,
    signal?: AbortSignal,
  ): Promise<Result> {
    if (this.#closed) return Promise.reject(new EtcdError('unreachable', 'the store is closed'));
    return new Promise((resolve, reject) => {
      const request = this.#createRequest(endpoint, path, token, true);
      const timeoutMs =
        this.#options.attemptTimeoutMs +
        (path === LOGIN_PATH ? Math.min(2 * this.#lastLoginMs, MAX_EXTRA_LOGIN_MS) : 0);
      const fail = (error: Error): void => {
        clearTimeout(timer);
        request.destroy();
        reject(
          error instanceof EtcdError
            ? error
            : new EtcdError(
                'unreachable',
                `${endpoint}: ${error.message || (error as NodeJS.ErrnoException).code}`,
                null,
                {
                  cause: error,
                },
              ),
        );
      };
      const timer = setTimeout(() => fail(new Error(`no answer within ${timeoutMs} ms`)), timeoutMs);
      const onAbort = (): void => fail(signal!.reason as Error);
      signal?.addEventListener('abort', onAbort);
      request.on('close', () => signal?.removeEventListener('abort', onAbort));
      request.on('error', fail);
      request.on('response', response => {
        readAll(response)
          .then(text => {
            clearTimeout(timer);
            const status = response.statusCode ?? 0;
            const lacksV2 = path === V2_KEYS_PATH && status >= 400 && status < 500;
            resolve((lacksV2 ? {} : parseResponse(endpoint, status, text)) as Result);
          })
          .catch(fail);
      });
      request.end(request.method === 'GET' ? undefined : JSON.stringify(body));
    });
  }

  #createRequest(endpoint: string, path: string, token: string | null, pooled: boolean): ClientRequest {
    const url = new URL(`/v3/${path}`, endpoint);
    const secure = url.protocol === 'https:';
    // With `hasleader`, a node that has lost its leader rejects requests and ends streams instead of hanging.
    const headers = {
      'content-type': 'application/json',
      'grpc-metadata-hasleader': 'true',
      ...(token === null ? {} : { authorization: token }),
    };
    const method = path === V2_KEYS_PATH ? 'GET' : 'POST';
    const options = { method, headers, ...(pooled ? { agent: this.#httpAgent } : { agent: false as const }) };
    return secure ? httpsRequest(url, { ...options, ...tlsOptions(this.#tls) }) : httpRequest(url, options);
  }
}

/** A node's own explanation says more than a failed connection to another node. */
function chooseExplanation(earlier: EtcdError, later: EtcdError): EtcdError {
  return later.status !== null || earlier.status === null ? later : earlier;
}

/**
 * Matches loopback and wildcard hosts, which an etcd node advertises by default. On another machine, such an address
 * would reach the wrong node.
 */
const LOOPBACK_OR_WILDCARD_HOST = /^(localhost|127\..*|\[::1\]|0\.0\.0\.0|\[::\])$/;

function isUsableEndpoint(url: string, configuredUrl: string): boolean {
  if (!URL.canParse(url)) return false;
  const { hostname, protocol } = new URL(url);
  return (
    protocol === new URL(configuredUrl).protocol &&
    (!LOOPBACK_OR_WILDCARD_HOST.test(hostname) || LOOPBACK_OR_WILDCARD_HOST.test(new URL(configuredUrl).hostname))
  );
}

function tlsOptions(tls: EtcdTls | null): { ca?: string; cert?: string; key?: string; minVersion?: 'TLSv1.2' } {
  if (!tls) return {};
  return {
    ca: tls.ca,
    minVersion: 'TLSv1.2',
    ...(tls.cert !== null && tls.key !== null ? { cert: tls.cert, key: tls.key } : {}),
  };
}

function parseResponse(endpoint: string, httpStatus: number, text: string): unknown {
  let parsed: { error?: string; message?: string; code?: number };
  try {
    parsed = JSON.parse(text) as typeof parsed;
  } catch {
    throw new EtcdError('unreachable', `${endpoint} answered ${httpStatus} with no JSON`);
  }
  if (httpStatus === 200) return parsed;
  const message = parsed.message ?? parsed.error ?? `HTTP status ${httpStatus}`;
  const status = parsed.code ?? null;
  throw new EtcdError(
    status !== null && NON_RETRYABLE_CODES.has(status) && !LEARNER_ERROR.test(message) ? 'refused' : 'unreachable',
    `${endpoint}: ${message}`,
    status,
  );
}

async function readAll(response: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of response as AsyncIterable<Buffer>) {
    bytes += chunk.length;
    if (bytes > MAX_RESPONSE_BYTES) throw new Error(`an answer of more than ${MAX_RESPONSE_BYTES} bytes`);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString('utf8');
}

/** Parses newline-delimited JSON. */
function readLines(response: IncomingMessage, onLine: (line: unknown) => void, onEnd: (error: Error) => void): void {
  // Fragments of the current, unfinished line. A long line can arrive in a hundred fragments.
  let fragments: string[] = [];
  let length = 0;
  response.setEncoding('utf8');
  response.on('data', (text: string) => {
    const lines = text.split('\n');
    const rest = lines.pop() ?? '';
    if (lines.length > 0) {
      lines[0] = fragments.join('') + lines[0];
      fragments = [];
      length = 0;
    }
    fragments.push(rest);
    length += rest.length;
    try {
      if (length > MAX_RESPONSE_BYTES) throw new Error(`a line of more than ${MAX_RESPONSE_BYTES} bytes`);
      for (const line of lines) if (line !== '') onLine(JSON.parse(line));
    } catch (error) {
      onEnd(error as Error);
    }
  });
  response.on('error', onEnd);
  response.on('close', () => onEnd(new Error('etcd ended the stream')));
}

/** Runs `use` with a gateway of its own, which is closed afterwards. */
export async function withGateway<Result>(
  options: EtcdOptions,
  use: (gateway: EtcdGateway) => Promise<Result>,
): Promise<Result> {
  const gateway = new EtcdGateway(options);
  return await use(gateway).finally(() => gateway.close());
}
