// Sends a CancelRequest to a server.

import type { Socket } from 'node:net';
import { type BackendCancelKey, encodeCancelRequest } from '@understudy/wire';
import { dialServer, type ServerAddress } from './socket.ts';
import { type BackendTlsCredentials, startBackendTls } from './tls.ts';

/**
 * Asks a server to cancel the running statement of the backend that `server.key` identifies. The request is sent on a
 * new connection. Resolves when that connection fails, or when the server closes the connection after processing the
 * request.
 *
 * @param onTimeout Called if the server does not respond within `timeoutMs`, just before the promise resolves. The
 *   server may still act on the request later.
 */
export function sendCancelRequest(
  server: {
    readonly address: ServerAddress;
    readonly tls: BackendTlsCredentials | null;
    readonly key: BackendCancelKey;
  },
  timeoutMs: number,
  onTimeout: () => void,
): Promise<void> {
  return new Promise(resolve => {
    const tcpSocket = dialServer(server.address);
    tcpSocket.setTimeout(timeoutMs, () => {
      onTimeout();
      tcpSocket.destroy();
    });
    tcpSocket.on('error', () => tcpSocket.destroy());
    tcpSocket.on('close', () => resolve());
    const send = (socket: Socket): void => {
      socket.on('error', () => tcpSocket.destroy());
      socket.on('close', () => tcpSocket.destroy());
      socket.write(encodeCancelRequest(server.key));
      socket.resume();
    };
    if (server.tls === null) tcpSocket.on('connect', () => send(tcpSocket));
    else startBackendTls(tcpSocket, server.tls).then(send, () => tcpSocket.destroy());
  });
}
