// Serves TLS and plain HTTP on one port. Health checks and metrics work with either, and the token needs TLS.

import type { Server } from 'node:http';
import type { Socket } from 'node:net';
import { type SecureContext, TLSSocket } from 'node:tls';
import { UnderstudyError } from '@understudy/core/cluster';
import type { Hono } from 'hono';
import { httpStatusForError, toErrorResponse } from './errors.ts';

/** The first byte that a TLS client sends (RFC 8446, section 5.1). No HTTP method begins with it. */
const HANDSHAKE_RECORD = 22;

const DASHBOARD_PATHS: ReadonlySet<string> = new Set(['/', '/index.html', '/clients']);

/** Makes a plain server accept TLS too. Call this before other listeners for connections are added. */
export function acceptTlsToo(server: Server, getContext: () => SecureContext): void {
  const [serveHttp] = server.listeners('connection');
  server.removeAllListeners('connection');
  server.on('connection', (socket: Socket) => {
    // The server's own timeouts begin only when it gets the connection.
    const destroy = (): void => void socket.destroy();
    socket.on('error', destroy).on('end', destroy).setTimeout(server.headersTimeout, destroy);
    socket.once('data', (chunk: Buffer) => {
      socket.off('end', destroy).setTimeout(0, destroy).pause().unshift(chunk);
      const isTls = chunk[0] === HANDSHAKE_RECORD;
      const stream = isTls ? new TLSSocket(socket, { isServer: true, secureContext: getContext() }) : socket;
      serveHttp!.call(server, stream);
      stream.resume();
    });
  });
}

/**
 * Answers a request that has crossed a network without TLS, as if it had no token. A browser is sent to HTTPS before
 * the dashboard can ask for the token.
 */
export async function answerWithoutToken(app: Hono, request: Request, env: unknown): Promise<Response> {
  const { method } = request;
  const url = new URL(request.url);
  const headers = new Headers(request.headers);
  if (method === 'GET' && DASHBOARD_PATHS.has(url.pathname) && headers.get('accept')?.includes('text/html'))
    return Response.redirect(`https://${url.hostname}:${url.port || 80}${url.pathname}${url.search}`, 307);
  headers.delete('authorization');
  // Every route that reads a body needs the token.
  const response = await app.fetch(new Request(url, { method, headers }), env);
  if (response.status !== httpStatusForError('bad-token')) return response;
  const error = new UnderstudyError('token-needs-tls', { url: url.origin });
  return Response.json(toErrorResponse(error), { status: httpStatusForError(error.code) });
}
