// Sends a CancelRequest to a server.

import type { Socket } from 'node:net';
import { type BackendCancelKey, encodeCancelRequest } from '@understudy/wire';
import { dialServer, type ServerAddress } from './socket.ts';
import { type BackendTls, startBackendTls } from './tls.ts';

const COPIES_PER_SERVER = 4;

interface CancelTarget {
  readonly address: ServerAddress;
  readonly tls: BackendTls | null;
  readonly key: BackendCancelKey;
}

/**
 * Asks a server to cancel the running statement of the backend that `server.key` identifies. The request is sent on a
 * new connection. Resolves when that connection fails, or when the server closes the connection after processing the
 * request.
 *
 * @param onTimeout Called if the server does not respond within `timeoutMs`, just before the promise resolves. The
 *   server may still act on the request later.
 */
export async function sendCancelRequest(server: CancelTarget, timeoutMs: number, onTimeout: () => void): Promise<void> {
  // A request gets no answer that would tell which server behind a balancer it has reached. The others ignore it.
  const servers = server.address.identity?.serversAtAddress ?? 1;
  const length = servers === 1 ? 1 : servers * COPIES_PER_SERVER;
  await Promise.all(Array.from({ length }, () => sendOneRequest(server, timeoutMs, onTimeout)));
}

function sendOneRequest(server: CancelTarget, timeoutMs: number, onTimeout: () => void): Promise<void> {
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
    startBackendTls(tcpSocket, server.tls, server.address).then(send, () => tcpSocket.destroy());
  });
}
