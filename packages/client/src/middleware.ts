// Integrations for web frameworks and job queues. Each integration runs a request or job in a `Session`, and forwards
// the session's token (an encoded WAL position) to the next request or job. This gives read-your-writes consistency
// across processes.

import type { Session } from './session.ts';

/** An object that creates sessions, normally a `Pool`. */
export interface SessionMaker {
  session(token?: string | null): Session;
}

/** Specifies how the session token is passed between HTTP requests. */
export interface TokenOptions {
  /** Cookie name, or null to use no cookie. Default `understudy`. */
  readonly cookie?: string | null;
  /** Header name, in both requests and responses. Default `x-understudy-token`. */
  readonly header?: string;
  /**
   * Lifetime of the cookie in seconds. By then every replica is expected to have replayed the token's position. Default
   * 60.
   */
  readonly maxAgeSeconds?: number;
}

interface TokenTransport {
  readonly cookie: string | null;
  readonly header: string;
  readonly maxAgeSeconds: number;
}

function resolveTokenOptions({
  cookie = 'understudy',
  header = 'x-understudy-token',
  maxAgeSeconds = 60,
}: TokenOptions): TokenTransport {
  return { cookie, header: header.toLowerCase(), maxAgeSeconds };
}

/** Returns the request's token, or null. The header takes precedence over the cookie. */
function readRequestToken(
  getHeader: (name: string) => string | null | undefined,
  transport: TokenTransport,
): string | null {
  const headerValue = getHeader(transport.header);
  if (headerValue) return headerValue;
  if (transport.cookie === null) return null;
  for (const part of (getHeader('cookie') ?? '').split(';')) {
    const equalsIndex = part.indexOf('=');
    if (equalsIndex > 0 && part.slice(0, equalsIndex).trim() === transport.cookie)
      return tryDecode(part.slice(equalsIndex + 1).trim());
  }
  return null;
}

/** Returns null for malformed input, since cookies are untrusted. */
function tryDecode(text: string): string | null {
  try {
    return decodeURIComponent(text);
  } catch {
    return null;
  }
}

function formatCookie(token: string, { cookie, maxAgeSeconds }: TokenTransport): string {
  return `${cookie}=${encodeURIComponent(token)}; Path=/; Max-Age=${maxAgeSeconds}; HttpOnly; SameSite=Lax`;
}

/** The part of Node's ServerResponse that is used here. */
interface NodeResponse {
  headersSent: boolean;
  writeHead(...args: unknown[]): unknown;
  getHeader(name: string): unknown;
  setHeader(name: string, value: string | readonly string[]): unknown;
}

interface NodeRequest {
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>;
}

/**
 * Returns middleware for Express, Connect or plain `node:http`. Each request runs in a session that starts from the
 * request's token, and the response carries the updated token.
 *
 * @example
 * app.use(expressSessions(pool));
 */
export function expressSessions(
  pool: SessionMaker,
  options: TokenOptions = {},
): (request: NodeRequest, response: NodeResponse, next: () => void) => void {
  const transport = resolveTokenOptions(options);
  return (request, response, next) => {
    const session = pool.session(readRequestToken(name => firstHeaderValue(request.headers[name]), transport));
    setTokenOnWriteHead(response, session, transport);
    session.run(next);
  };
}

/**
 * Adds the token to the response just before its headers are written. This requires wrapping `writeHead`, because the
 * request handler decides when the headers are sent.
 */
function setTokenOnWriteHead(response: NodeResponse, session: Session, transport: TokenTransport): void {
  const writeHead = response.writeHead;
  response.writeHead = (...args: unknown[]): unknown => {
    response.writeHead = writeHead;
    const { token } = session;
    if (token !== null && !response.headersSent) {
      response.setHeader(transport.header, token);
      if (transport.cookie !== null) {
        const existingCookies = response.getHeader('set-cookie') ?? [];
        const otherCookies = (Array.isArray(existingCookies) ? existingCookies : [existingCookies]).map(String);
        response.setHeader('set-cookie', [...otherCookies, formatCookie(token, transport)]);
      }
    }
    return Reflect.apply(writeHead, response, args);
  };
}

function firstHeaderValue(value: string | readonly string[] | undefined): string | null {
  return typeof value === 'string' ? value : (value?.[0] ?? null);
}

/** The part of a Fastify instance that is used here. */
interface FastifyLike {
  addHook(
    name: 'onRequest',
    hook: (request: { readonly raw: NodeRequest }, reply: { readonly raw: NodeResponse }, done: () => void) => void,
  ): unknown;
}

/**
 * Runs each Fastify request in a session, like {@link expressSessions}. Call it before registering routes.
 *
 * @example
 * const app = Fastify();
 * fastifySessions(app, pool);
 */
export function fastifySessions(app: FastifyLike, pool: SessionMaker, options: TokenOptions = {}): void {
  const middleware = expressSessions(pool, options);
  app.addHook('onRequest', (request, reply, done) => middleware(request.raw, reply.raw, done));
}

/** The part of a Hono context that is used here. */
interface HonoContext {
  readonly req: { header(name: string): string | undefined };
  header(name: string, value: string, options?: { append?: boolean }): void;
}

/**
 * Returns Hono middleware that runs each request in a session, like {@link expressSessions}.
 *
 * @example
 * app.use(honoSessions(pool));
 */
export function honoSessions(
  pool: SessionMaker,
  options: TokenOptions = {},
): (context: HonoContext, next: () => Promise<void>) => Promise<void> {
  const transport = resolveTokenOptions(options);
  return async (context, next) => {
    const session = pool.session(readRequestToken(name => context.req.header(name), transport));
    await session.run(next);
    const token = await session.settledToken();
    if (token === null) return;
    context.header(transport.header, token);
    if (transport.cookie !== null) context.header('set-cookie', formatCookie(token, transport), { append: true });
  };
}

/**
 * Wraps a Fetch API handler (Next.js route handlers, SvelteKit, Remix, Bun, Deno) so that each request runs in a
 * session and the response carries its token.
 *
 * @example
 * export const POST = withSession(pool, async request => {
 *   await pool.query('INSERT INTO posts (body) VALUES ($1)', [await request.text()]);
 *   return new Response(null, { status: 201 });
 * });
 */
export function withSession<R extends Request, A extends unknown[]>(
  pool: SessionMaker,
  handler: (request: R, ...rest: A) => Response | Promise<Response>,
  options: TokenOptions = {},
): (request: R, ...rest: A) => Promise<Response> {
  const transport = resolveTokenOptions(options);
  return async (request, ...rest) => {
    const session = pool.session(readRequestToken(name => request.headers.get(name), transport));
    const response = await session.run(async () => handler(request, ...rest));
    const token = await session.settledToken();
    if (token === null) return response;
    // Copy the response, because some responses, such as redirects, have immutable headers.
    const headers = new Headers(response.headers);
    headers.set(transport.header, token);
    if (transport.cookie !== null) headers.append('set-cookie', formatCookie(token, transport));
    return new Response(response.body, { status: response.status, statusText: response.statusText, headers });
  };
}

/** A job's data, together with the token of the session that created the job. */
export interface JobPayload<T> {
  readonly data: T;
  readonly understudyToken: string | null;
}

/**
 * Wraps job data with the session's token, so that the worker sees at least everything that the session has seen.
 *
 * @example
 * await queue.add(await jobPayload(session, { orderId: 42 }));
 */
export async function jobPayload<T>(session: Session, data: T): Promise<JobPayload<T>> {
  return { data, understudyToken: await session.settledToken() };
}

/**
 * Runs one job in a new session that starts from the payload's token, and returns the result of `work`.
 *
 * @example
 * await runJob(pool, payload, async ({ orderId }) => {
 *   await pool.query('SELECT * FROM orders WHERE id = $1', [orderId]);
 * });
 */
export function runJob<T, R>(
  pool: SessionMaker,
  payload: JobPayload<T>,
  work: (data: T, session: Session) => Promise<R>,
): Promise<R> {
  const session = pool.session(payload.understudyToken);
  return session.run(() => work(payload.data, session));
}
