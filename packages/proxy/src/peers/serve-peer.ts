// Authenticates a connection from another proxy, and answers its requests.

import type { Socket } from 'node:net';
import { createSecureContext, TLSSocket, type TlsOptions } from 'node:tls';
import type { RouterNotification } from '@understudy/router';
import type { RouterSource } from '../activity/sources.ts';
import type { ClientRegistry } from '../client-registry.ts';
import type { ProxyOptions } from '../options.ts';
import {
  derivePeerKey,
  isKnownRequest,
  MAX_PENDING_REQUESTS,
  PEER_ACCEPTED,
  PEER_TLS_OPTIONS,
  type PeerClientsRequest,
  type PeerRequest,
  receiveMessages,
  STOPPING,
  sendMessage,
} from './peer-protocol.ts';

/**
 * Call this after the preamble. Resolves to `refused` if the peer does not know the router's password, and to null if
 * it disconnects. No key is accepted while `isBlocked`. The caller is responsible for the timeout.
 */
export function authenticatePeer(
  plainSocket: Socket,
  router: ProxyOptions['router'],
  isBlocked: () => boolean,
): Promise<Socket | 'refused' | null> {
  // Anybody could derive the key of an empty password.
  const keys = [router.password, ...(router.otherPasswords ?? [])].filter(Boolean).map(derivePeerKey);
  if (plainSocket.destroyed) return Promise.resolve(null);
  plainSocket.write(PEER_ACCEPTED);
  const options: TlsOptions = {
    pskCallback: (_, name) => keys.find(({ identity }) => identity === name && !isBlocked())?.psk ?? null,
  };
  // Without a certificate, no handshake can succeed except with one of the keys.
  const secureContext = createSecureContext(PEER_TLS_OPTIONS);
  const socket = new TLSSocket(plainSocket, { ...options, isServer: true, secureContext });
  return new Promise(resolve => {
    socket.on('error', ({ code }: NodeJS.ErrnoException) => {
      if (code?.startsWith('ERR_SSL')) resolve('refused');
      socket.destroy();
    });
    socket.once('close', () => resolve(null));
    socket.once('secure', () => resolve(socket));
  });
}

export type PeerClients = Pick<ClientRegistry, 'cancel' | 'signal'> &
  Pick<RouterSource, 'ask'> & { notify(notification: RouterNotification): Promise<number> };

/**
 * Answers each signal with the role of the client that it names, or with null if this proxy has no such client. If the
 * peer says that it is stopping, leaves the socket to `onStopping`.
 */
export function servePeer(socket: Socket, clients: PeerClients, onStopping: () => void): void {
  let pendingCount = 0;
  const answer = async (request: PeerRequest | PeerClientsRequest): Promise<object> => {
    if (!isKnownRequest(request)) throw new Error('the peer has sent an unknown request');
    switch (request.kind) {
      case 'cancel':
        return { user: await clients.cancel({ ...request, secret: Buffer.from(request.secret, 'base64') }) };
      case 'signal':
        return { user: await clients.signal(request.processId, request.signal) };
      case 'clients':
        return { response: await clients.ask(request.request) };
      case 'definition-changed':
      case 'prepared':
      case 'close-idle':
      case 'extension-updated':
      case 'show-clients':
        return { clients: await clients.notify(request) };
      default:
        throw new Error('the peer has sent no request');
    }
  };
  receiveMessages<((PeerRequest | PeerClientsRequest) & { readonly id: number }) | typeof STOPPING>(socket, request => {
    if (request.kind === STOPPING.kind) {
      socket.removeAllListeners('data');
      return onStopping();
    }
    if (++pendingCount > MAX_PENDING_REQUESTS || socket.writableLength > MAX_PENDING_REQUESTS * 1024)
      throw new Error('the peer has sent too many requests');
    answer(request).then(
      fields => {
        pendingCount -= 1;
        sendMessage(socket, { id: request.id, ...fields });
      },
      () => socket.destroy(),
    );
  });
}
