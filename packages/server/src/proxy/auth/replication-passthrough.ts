// Connects replication clients (pg_basebackup, logical subscribers) directly to the primary, bypassing the router.

import { connect, type Socket } from 'node:net';
import type { ServerAddress } from '@understudy/router';
import { BackendLogin, type BackendTlsCredentials, startBackendTls } from '@understudy/router';
import { encodeStartupMessage, FrameScanner, type ScramCredential } from '@understudy/wire';

/**
 * Logs in to the primary and then pipes bytes unchanged in both directions. Resolves with the socket to the primary
 * once the pipe is set up. Rejects with LoginRefused or the socket's error.
 *
 * Replication commands and bidirectional COPY cannot be routed, so the client's connection does not survive a failover.
 * It closes together with the connection to the primary.
 */
export async function pipeReplicationClientToPrimary(request: {
  readonly client: Socket;
  readonly buffered: Buffer;
  readonly server: ServerAddress;
  readonly parameters: ReadonlyMap<string, string>;
  readonly credential: ScramCredential;
  /** Null for an unencrypted connection. */
  readonly tls: BackendTlsCredentials | null;
  readonly timeoutMs: number;
}): Promise<Socket> {
  const plainSocket = connect({ host: request.server.host, port: request.server.port, noDelay: true, keepAlive: true });
  const login = new BackendLogin(request.credential);
  const timer = setTimeout(
    () => plainSocket.destroy(new Error('the server did not answer the login in time')),
    request.timeoutMs,
  );
  // Everything after authentication is forwarded to the client: parameters, the server's own cancel key and
  // ReadyForQuery.
  const messagesForClient: Buffer[] = [];
  let server: Socket = plainSocket;
  try {
    if (request.tls !== null) server = await startBackendTls(plainSocket, request.tls);
    await new Promise<void>((resolve, reject) => {
      const scanner = new FrameScanner(
        {
          onFrame: (type, chunk, start, end) => {
            const frame = chunk.subarray(start, end);
            const step = login.handleMessage(type, frame);
            if (step.kind === 'send') server.write(step.bytes);
            if (type !== AUTHENTICATION) messagesForClient.push(frame);
            if (step.kind === 'ready') resolve();
          },
          onFramePart: () => undefined,
        },
        { streamedTypes: new Set(), minStreamedBytes: 0, maxAssembledBytes: 1024 * 1024 },
      );
      server.on('data', chunk => {
        try {
          scanner.push(chunk as Buffer);
        } catch (error) {
          reject(error as Error);
        }
      });
      server.once('error', reject);
      server.once('close', () => reject(new Error('the server closed the connection')));
      server.write(encodeStartupMessage(request.parameters));
    });
  } catch (error) {
    plainSocket.destroy();
    throw error;
  } finally {
    clearTimeout(timer);
  }
  server.removeAllListeners('data');
  server.removeAllListeners('error');
  server.removeAllListeners('close');
  pipeBothWays(request.client, server);
  request.client.write(Buffer.concat(messagesForClient));
  if (request.buffered.length > 0) server.write(request.buffered);
  return server;
}

const AUTHENTICATION = 0x52;

/** Pipes both ways with backpressure. Closing either socket closes the other. */
function pipeBothWays(client: Socket, server: Socket): void {
  client.pipe(server);
  server.pipe(client);
  for (const [socket, peerSocket] of [
    [client, server],
    [server, client],
  ] as const) {
    socket.on('error', () => socket.destroy());
    socket.on('close', () => peerSocket.destroy());
  }
}
