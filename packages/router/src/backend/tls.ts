// TLS for connections from the router to the servers.

import { isIP, type Socket } from 'node:net';
import {
  type ConnectionOptions,
  checkServerIdentity,
  connect,
  createSecureContext,
  type PeerCertificate,
  type SecureContext,
  TLSSocket,
} from 'node:tls';
import { formatAddress } from '@understudy/core/routing';
import { computeChannelBindingData, SSL_REQUEST } from '@understudy/wire';
import { noChannelBindingError } from './login.ts';
import { readNextSocketChunk, type ServerAddress } from './socket.ts';

/**
 * The certificates and key for the router's connections to the members of its cluster, in PEM: the cluster's CA
 * certificate, and the router's own certificate and key. The host name is not checked: the CA is private to the
 * cluster, so every certificate signed by the CA belongs to a cluster machine.
 */
export interface BackendTlsCredentials {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

export const SSL_MODES = ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full'] as const;

/**
 * libpq's TLS settings, with the contents of the files in PEM. The server's certificate is verified if there is a `ca`.
 * `verify-full` without one uses the authorities that Node.js trusts.
 */
export interface LibpqTls {
  readonly mode: (typeof SSL_MODES)[number];
  readonly ca?: string;
  readonly crl?: string;
  readonly cert?: string;
  readonly key?: string;
  readonly passphrase?: string;
  readonly minVersion?: 'TLSv1.3';
  readonly requiresChannelBinding?: true;
}

/** TLS for all of a router's servers. The keys of `byAddress` are `host:port`. */
export type BackendTls =
  BackendTlsCredentials | { readonly byAddress: Readonly<Record<string, LibpqTls>>; readonly otherwise: LibpqTls };

const [SSL_ACCEPTED, SSL_DECLINED] = [0x53, 0x4e];
/** Cached, because creating a context parses the certificates. */
const contexts = new WeakMap<object, SecureContext>();

/** Thrown when a server declines TLS although it is required, or when the handshake fails. */
export class TlsRefused extends Error {
  override readonly name = 'TlsRefused';
}

function findSettings(tls: BackendTls, address: ServerAddress): BackendTlsCredentials | LibpqTls {
  return 'byAddress' in tls ? (tls.byAddress[formatAddress(address)] ?? tls.otherwise) : tls;
}

/** Returns the `sslmode` for an address. As in libpq, a socket directory means no TLS. */
export function getSslMode(tls: BackendTls | null, address: ServerAddress): LibpqTls['mode'] {
  if (tls === null || address.host.startsWith('/')) return 'disable';
  const settings = findSettings(tls, address);
  return 'mode' in settings ? settings.mode : 'verify-ca';
}

/** Returns the socket's channel binding data if the settings require that, and otherwise null. Throws LoginRefused. */
export function getRequiredChannelBinding(
  socket: Socket,
  tls: BackendTls | null,
  address: ServerAddress,
): Buffer | null {
  if (tls === null || !('requiresChannelBinding' in findSettings(tls, address))) return null;
  const data = socket instanceof TLSSocket ? computeChannelBindingData(socket.getPeerCertificate().raw) : null;
  if (data === null) throw noChannelBindingError();
  return data;
}

/**
 * Sends SSLRequest and upgrades the connection to TLS. Returns `plainSocket` if TLS is off, or if it is optional and
 * the server declines it. Rejects with TlsRefused, or if the connection is lost.
 */
export async function startBackendTls(
  plainSocket: Socket,
  tls: BackendTls | null,
  address: ServerAddress,
): Promise<Socket> {
  const mode = getSslMode(tls, address);
  if (tls === null || mode === 'disable') return plainSocket;
  let failure: Error | null = null;
  plainSocket.on('error', error => {
    failure = error;
  });
  plainSocket.write(SSL_REQUEST);
  const response = await readNextSocketChunk(plainSocket);
  if (response === null) throw failure ?? new Error('the server closed the connection');
  // The reply to SSLRequest must be exactly one byte. Any further bytes were sent unencrypted and may have been
  // injected by an attacker.
  if (response.length !== 1) throw new Error('the server did not answer the request for TLS');
  if (response[0] === SSL_DECLINED && (mode === 'allow' || mode === 'prefer')) return plainSocket;
  if (response[0] !== SSL_ACCEPTED) throw new TlsRefused('the server offers no TLS');
  const settings = findSettings(tls, address);
  return await new Promise((resolve, reject) => {
    const options = toNodeTlsOptions({ ...settings, mode }, address.host);
    const secureContext = contexts.get(settings) ?? createSecureContext(options);
    contexts.set(settings, secureContext);
    const tlsSocket = connect({ ...options, socket: plainSocket, secureContext }, () => {
      tlsSocket.off('error', onError);
      tlsSocket.off('close', onClose);
      resolve(tlsSocket);
    });
    const onError = (error: NodeJS.ErrnoException): void =>
      reject(
        /^E[A-Z]+$/.test(error.code ?? '') || error === failure
          ? error
          : new TlsRefused(error.message, { cause: error }),
      );
    const onClose = (): void => reject(failure ?? new Error('the server closed the connection'));
    tlsSocket.once('error', onError);
    tlsSocket.once('close', onClose);
  });
}

/** Returns the options of `tls.connect` that have the effect of these settings for a connection to `host`. */
function toNodeTlsOptions({ mode, ...files }: LibpqTls, host: string): ConnectionOptions {
  return {
    minVersion: 'TLSv1.2',
    ...files,
    ...(isIP(host) === 0 ? { servername: host } : {}),
    rejectUnauthorized: files.ca !== undefined || mode === 'verify-full',
    checkServerIdentity: (_name, certificate) =>
      mode === 'verify-full' ? checkHostName(host, certificate) : undefined,
  };
}

/** Unlike Node.js, libpq accepts an IP address as the common name of a certificate that lists no other address. */
function checkHostName(host: string, certificate: PeerCertificate): Error | undefined {
  const isNamed =
    isIP(host) !== 0 && certificate.subject?.CN === host && !certificate.subjectaltname?.includes('IP Address:');
  return isNamed ? undefined : checkServerIdentity(host, certificate);
}
