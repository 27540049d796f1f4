// Runs the HTTP API on a port, with or without TLS.

import { createServer, type RequestListener, type Server } from 'node:http';
import { createServer as createTlsServer, Server as TlsServer } from 'node:https';
import type { AddressInfo, Socket } from 'node:net';
import { createSecureContext, TLSSocket } from 'node:tls';
import { UnderstudyError } from '@understudy/core/cluster';
import { isLocalPeer } from '@understudy/core/routing';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import type { Hono } from 'hono';
import { type ApiConnectionLimits, DEFAULT_API_CONNECTION_LIMITS, limitConnections } from './connection-limits.ts';
import { acceptTlsToo, answerWithoutToken } from './optional-tls.ts';
import { isBearerToken } from './security.ts';

/** A certificate and its private key, in PEM format. */
export interface ApiTlsCredentials {
  readonly cert: string;
  readonly key: string;
}

export interface ApiTls extends ApiTlsCredentials {
  /** If this is set, the port also answers plain HTTP, and other machines can use that with or without the token. */
  readonly plain?: 'with-token' | 'without-token' | undefined;
}

export interface ApiServer {
  readonly host: string;
  /** The port that was actually bound, even if 0 was requested. */
  readonly port: number;
  /**
   * Uses the given certificate for new connections. Throws if the certificate is invalid. Does nothing on plain HTTP.
   */
  replaceCertificate(tls: ApiTlsCredentials): void;
  /** Stops accepting requests, ends event streams, and resolves when the port is free. */
  close(): Promise<void>;
}

/**
 * How long `close` waits for responses in progress before destroying their connections. A limit is needed because event
 * streams never end by themselves.
 */
const CLOSE_GRACE_MS = 500;

/**
 * Starts listening, with HTTPS if `tls` is given. A connection that has presented the token of `tokenSource` is never
 * closed to make room for another. Throws `port-taken`.
 */
export async function serveApi(
  app: Hono,
  address: { readonly host: string; readonly port: number },
  tls: ApiTls | null = null,
  tokenSource: { readonly token: string } | null = null,
  limits: ApiConnectionLimits = DEFAULT_API_CONNECTION_LIMITS,
): Promise<ApiServer> {
  const mayUseToken = (socket: Socket): boolean =>
    tls?.plain !== 'without-token' || socket instanceof TLSSocket || isLocalPeer(socket);
  const answer = (request: Request, env: { readonly incoming: { readonly socket: Socket } }) =>
    mayUseToken(env.incoming.socket) ? app.fetch(request, env) : answerWithoutToken(app, request, env);
  // The adapter loads Node's implementation of fetch, which a cluster's start does not need.
  let adapter: Promise<RequestListener> | undefined;
  const listener: RequestListener = (request, response) => {
    // The hostname is the fallback for HTTP/1.0 health checks, which send no Host header.
    adapter ??= import('@hono/node-server').then(hono => hono.getRequestListener(answer, { hostname: 'localhost' }));
    void adapter.then(handle => handle(request, response));
  };
  const server: Server | TlsServer =
    tls === null || tls.plain ? createServer(listener) : createTlsServer({ ...tls }, listener);
  let context = tls?.plain ? createSecureContext(tls) : null;
  if (context) acceptTlsToo(server, () => context!);
  server.requestTimeout = 30_000;
  server.headersTimeout = 10_000;
  limitConnections(
    server,
    limits,
    ({ headers, socket }) =>
      tokenSource !== null && mayUseToken(socket) && isBearerToken(headers.authorization, tokenSource.token),
  );
  // closeAllConnections() would miss a connection in its TLS handshake, and a client that polls could keep that open.
  const sockets = new Set<Socket>();
  server.on('connection', (socket: Socket) => {
    sockets.add(closeIfPeerIsLost(socket));
    socket.once('close', () => sockets.delete(socket));
  });
  await listen(server, address);
  return {
    host: address.host,
    port: (server.address() as AddressInfo).port,
    replaceCertificate: next => {
      if (server instanceof TlsServer) server.setSecureContext({ ...next });
      else context &&= createSecureContext(next);
    },
    close: () => close(server, sockets),
  };
}

function listen(
  server: Server | TlsServer,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once('error', error => {
      const isPortInUse = (error as NodeJS.ErrnoException).code === 'EADDRINUSE';
      reject(
        isPortInUse ? new UnderstudyError('port-taken', { port, host, flag: '--http-port' }, { cause: error }) : error,
      );
    });
    server.listen(port, host, () => resolve());
  });
}

function close(server: Server | TlsServer, sockets: ReadonlySet<Socket>): Promise<void> {
  return new Promise(resolve => {
    const forceCloseTimer = setTimeout(() => {
      for (const socket of sockets) socket.destroy();
    }, CLOSE_GRACE_MS);
    server.close(() => {
      clearTimeout(forceCloseTimer);
      resolve();
    });
    server.closeIdleConnections();
  });
}
