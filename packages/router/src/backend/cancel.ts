// Sends a CancelRequest to a server.

import type { Socket } from 'node:net';
import { type BackendKey, cancelRequest } from '@understudy/wire';
import { dialServer, type ServerAddress } from './socket.ts';
import { type ServerTls, startBackendTls } from './tls.ts';

/**
 * Asks a server to cancel the statement of the backend with this key. Resolves when the server closes the cancel
 * connection, which means that it has processed the request, or when that connection fails. On timeout, `onTimeout` is
 * called first, because the server may still act on the request later.
 */
export function sendCancelRequest(
  server: { readonly address: ServerAddress; readonly tls: ServerTls | null; readonly key: BackendKey },
  timeoutMs: number,
  onTimeout: () => void,
): Promise<void> {
  return new Promise(resolve => {
    const raw = dialServer(server.address);
    raw.setTimeout(timeoutMs, () => {
      onTimeout();
      raw.destroy();
    });
    raw.on('error', () => raw.destroy());
    raw.on('close', () => resolve());
    const send = (socket: Socket): void => {
      socket.on('error', () => raw.destroy());
      socket.on('close', () => raw.destroy());
      socket.write(cancelRequest(server.key));
      socket.resume();
    };
    if (server.tls === null) raw.on('connect', () => send(raw));
    else startBackendTls(raw, server.tls).then(send, () => raw.destroy());
  });
}
