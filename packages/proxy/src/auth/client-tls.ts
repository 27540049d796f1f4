// TLS for connections from clients to the proxy.

import { X509Certificate } from 'node:crypto';
import type { Socket } from 'node:net';
import { createServer, type Server, type TLSSocket } from 'node:tls';
import { computeChannelBindingData } from '@understudy/wire';
import { PEER_NEEDS_CERTIFICATE } from '../peers/peer-protocol.ts';

/** The proxy's TLS configuration for clients. Certificates and keys are in PEM. */
export interface ClientTlsOptions {
  readonly cert: string;
  readonly key: string;
  /** CAs for client certificates (mutual TLS), or null to request none. */
  readonly clientCa: string | null;
  /** If true, a client may connect without a valid certificate, unless its access rule asks for one. */
  readonly isClientCertOptional?: boolean;
  /** If true, clients without TLS are refused. They are also refused whenever they need a certificate. */
  readonly required: boolean;
}

/** Upgrades established client connections to TLS 1.2 or 1.3, and provides the channel binding data for SCRAM. */
export class ClientTls {
  readonly required: boolean;
  /**
   * The tls-server-end-point channel binding data. Null if the certificate's signature algorithm has no separate hash
   * function (Ed25519).
   */
  readonly channelBinding: Buffer | null;
  /** Null unless every client needs a certificate. Asks for one too, but leaves the verdict to `upgradePeer`. */
  #forPeers: ClientTls | null = null;
  readonly #server: Server;
  readonly #pendingHandshakes = new Map<string, (tlsSocket: TLSSocket) => void>();

  private constructor(options: ClientTlsOptions, channelBinding: Buffer | null) {
    const { cert, key, clientCa, required, isClientCertOptional = false } = options;
    const rejectUnauthorized = clientCa !== null && !isClientCertOptional;
    this.required = required || rejectUnauthorized;
    this.channelBinding = channelBinding;
    // This server never listens. It only performs handshakes and rejects clients without a valid certificate.
    this.#server = createServer({
      cert,
      key,
      minVersion: 'TLSv1.2',
      ALPNProtocols: ['postgresql'],
      pauseOnConnect: true,
      ...(clientCa === null ? {} : { ca: clientCa, requestCert: true, rejectUnauthorized }),
    });
    this.#server.on('secureConnection', tlsSocket =>
      this.#pendingHandshakes.get(connectionKey(tlsSocket))?.(tlsSocket),
    );
    this.#server.on('tlsClientError', (_error, tlsSocket) => tlsSocket.destroy());
  }

  /**
   * `machineCa` has signed the certificates of the cluster's other proxies. Rejects if a certificate or key is invalid.
   */
  static async create(options: ClientTlsOptions, machineCa = ''): Promise<ClientTls> {
    const tls = new ClientTls(options, computeChannelBindingData(new X509Certificate(options.cert).raw));
    if (options.clientCa !== null && !options.isClientCertOptional)
      tls.#forPeers = new ClientTls(
        { ...options, clientCa: `${options.clientCa}\n${machineCa}`, isClientCertOptional: true },
        null,
      );
    return tls;
  }

  /**
   * If clients need a certificate, demands one of another proxy too: a client's, a machine's, or this proxy's own.
   * Resolves to the socket on which the login continues, or to null without such a certificate.
   */
  async upgradePeer(plainSocket: Socket): Promise<Socket | null> {
    if (this.#forPeers === null) return plainSocket;
    plainSocket.write(PEER_NEEDS_CERTIFICATE);
    const socket = await this.#forPeers.upgrade(plainSocket, Buffer.alloc(0), 'alpn-optional');
    const [own, presented] = [socket?.getX509Certificate(), socket?.getPeerX509Certificate()];
    return socket?.authorized || (own && presented?.raw.equals(own.raw)) ? socket : null;
  }

  /**
   * Upgrades the connection to TLS. `buffered` holds handshake bytes that were already read. Resolves to null if the
   * handshake fails.
   */
  upgrade(plainSocket: Socket, buffered: Buffer, alpn: 'alpn-required' | 'alpn-optional'): Promise<TLSSocket | null> {
    if (plainSocket.destroyed) return Promise.resolve(null);
    const handshakeKey = connectionKey(plainSocket);
    if (buffered.length > 0) plainSocket.unshift(buffered);
    return new Promise(resolve => {
      const finish = (tlsSocket: TLSSocket | null): void => {
        this.#pendingHandshakes.delete(handshakeKey);
        plainSocket.off('close', onClose);
        resolve(tlsSocket);
      };
      const onClose = (): void => finish(null);
      plainSocket.once('close', onClose);
      this.#pendingHandshakes.set(handshakeKey, tlsSocket => {
        tlsSocket.on('error', () => tlsSocket.destroy());
        if (alpn === 'alpn-optional' || tlsSocket.alpnProtocol === 'postgresql') return finish(tlsSocket);
        tlsSocket.destroy();
        finish(null);
      });
      this.#server.emit('connection', plainSocket);
    });
  }
}

/** Returns a key that is the same for a raw socket and the TLS socket that wraps it. */
function connectionKey(socket: Socket): string {
  return `${socket.remoteAddress} ${socket.remotePort} ${socket.localAddress} ${socket.localPort}`;
}
