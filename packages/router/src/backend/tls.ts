// Mutual TLS for connections from the router to the servers.

import type { Socket } from 'node:net';
import { connect, createSecureContext, type SecureContext, type TLSSocket } from 'node:tls';
import { SSL_REQUEST } from '@understudy/wire';
import { readNextSocketChunk } from './socket.ts';

/**
 * The certificates and key for the router's connections to servers, in PEM: the cluster's CA certificate, and the
 * router's own certificate and key.
 */
export interface BackendTlsCredentials {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

const SSL_ACCEPTED = 0x53;
/** Cached, because creating a context parses the certificates. */
const contexts = new WeakMap<BackendTlsCredentials, SecureContext>();

/**
 * Sends SSLRequest and upgrades the connection to TLS. Rejects if the server does not support TLS, its certificate is
 * not signed by the CA, or the connection is lost. The host name is not checked: the CA is private to the cluster, so
 * every certificate signed by the CA belongs to a cluster machine.
 */
export async function startBackendTls(plainSocket: Socket, credentials: BackendTlsCredentials): Promise<TLSSocket> {
  let failure: Error | null = null;
  plainSocket.on('error', error => {
    failure = error;
  });
  plainSocket.write(SSL_REQUEST);
  const response = await readNextSocketChunk(plainSocket);
  if (response === null) throw failure ?? new Error('the server closed the connection');
  // The reply to SSLRequest must be exactly one byte. Any further bytes were sent unencrypted and may have been
  // injected by an attacker.
  if (response.length !== 1 || response[0] !== SSL_ACCEPTED) throw new Error('the server offers no TLS');
  return await new Promise((resolve, reject) => {
    const tlsSocket = connect(
      { socket: plainSocket, secureContext: getSecureContext(credentials), checkServerIdentity: () => undefined },
      () => {
        tlsSocket.off('error', reject);
        tlsSocket.off('close', onClose);
        resolve(tlsSocket);
      },
    );
    const onClose = (): void => reject(failure ?? new Error('the server closed the connection'));
    tlsSocket.once('error', reject);
    tlsSocket.once('close', onClose);
  });
}

function getSecureContext(credentials: BackendTlsCredentials): SecureContext {
  let context = contexts.get(credentials);
  if (context === undefined) {
    context = createSecureContext({ ...credentials, minVersion: 'TLSv1.2' });
    contexts.set(credentials, context);
  }
  return context;
}
