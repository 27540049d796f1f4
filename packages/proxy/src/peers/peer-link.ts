// Connects to another proxy, and sends it requests.

import { connect, type Socket } from 'node:net';
import { connect as connectTls } from 'node:tls';
import { findShapeMismatch, type JsonShape, objectShape } from '@understudy/core/cluster';
import type { Address } from '@understudy/core/routing';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import { type RouterNotification, readNextSocketChunk } from '@understudy/router';
import type { ClientsRequest, ClientsResponse } from '../activity/sources.ts';
import type { ProxyOptions } from '../options.ts';
import {
  derivePeerKey,
  MAX_PENDING_REQUESTS,
  PEER_ACCEPTED,
  PEER_NEEDS_CERTIFICATE,
  PEER_PREAMBLE,
  PEER_TLS_OPTIONS,
  type PeerClientsRequest,
  type PeerRequest,
  receiveMessages,
  sendMessage,
} from './peer-protocol.ts';

const RESPONSE_TIMEOUT_MS = 5_000;
const IDLE_TIMEOUT_MS = 10_000;

/** The parts of a `ClientsResponse` without which the lists of several proxies cannot be joined. */
const CLIENTS_SHAPE: JsonShape = {
  type: 'object',
  required: ['proxy', 'instance', 'workerCount'],
  properties: {
    workerCount: { type: 'number' },
    holders: { type: 'array', items: { type: 'array' } },
    clients: {
      type: 'array',
      items: objectShape({ id: 'string', state: 'string', statement: 'string', pins: 'array' }),
    },
    signalled: { type: 'array' },
  },
};

export interface PeerConnection {
  /** Emits the connection's errors and its end. */
  readonly socket: Socket;
  /** Resolves to the encrypted socket. It stays pending if the connection fails. */
  readonly authenticated: Promise<Socket>;
}

/** Opens a connection, which closes after ten seconds without traffic unless its timeout is removed. */
export function connectToPeer(
  address: Address,
  { router, tls, serverTls }: Pick<ProxyOptions, 'router' | 'tls' | 'serverTls'>,
): PeerConnection {
  const socket = closeIfPeerIsLost(connect({ ...address, noDelay: true }));
  const fail = (error: Error): void => void socket.destroy(error);
  socket.on('error', fail).setTimeout(IDLE_TIMEOUT_MS, () => socket.destroy());
  socket.write(PEER_PREAMBLE);
  const authenticated = new Promise<Socket>(resolve => {
    const startTls = async (): Promise<void> => {
      let transport = socket;
      let answer = await readNextSocketChunk(socket);
      if (answer?.equals(PEER_NEEDS_CERTIFICATE)) {
        const { cert, key } = (serverTls && 'cert' in serverTls ? serverTls : tls) ?? {};
        // The pre-shared key authenticates the other side.
        transport = connectTls({ socket, cert, key, rejectUnauthorized: false }).on('error', fail);
        answer = await readNextSocketChunk(transport);
      }
      if (!answer?.equals(PEER_ACCEPTED)) throw new Error('it has refused this proxy; its log says why');
      const secure = connectTls({
        ...PEER_TLS_OPTIONS,
        socket: transport,
        pskCallback: () => derivePeerKey(router.password),
        // A server that shows a certificate instead of using the key is refused, whoever has signed it.
        checkServerIdentity: (_, { raw }) => (raw ? new Error("it does not know the router's password") : undefined),
      });
      secure.on('error', fail).on('close', () => socket.destroy());
      secure.once('secureConnect', () => resolve(secure));
    };
    startTls().catch(fail);
  });
  return { socket, authenticated };
}

interface PeerAnswer {
  readonly id: number;
  readonly user?: unknown;
  readonly clients?: unknown;
  readonly response?: ClientsResponse | null;
}

/** The requests on one connection. After a failure the connection is closed for good, and its requests are rejected. */
export class PeerLink {
  readonly #connection: PeerConnection;
  readonly #onClose: () => void;
  readonly #pending = new Map<number, (result: PeerAnswer | Error) => void>();
  #lastId = 0;
  #isClosed = false;

  constructor(connection: PeerConnection, onClose: () => void) {
    this.#connection = connection;
    this.#onClose = onClose;
    connection.socket.on('error', error => this.close(error));
    connection.socket.on('timeout', () => this.close(new Error('it is idle')));
    connection.socket.on('close', () => this.close(new Error('it closed the connection')));
    void connection.authenticated.then(socket =>
      receiveMessages<PeerAnswer>(socket, answer => this.#pending.get(answer.id)?.(answer)),
    );
  }

  /** Resolves to the client's role, or to null if the peer has no such client. */
  async ask(request: PeerRequest): Promise<string | null> {
    const { user } = await this.#send(request);
    return typeof user === 'string' ? user : null;
  }

  /** Resolves to the number of clients that the peer reports. An older version reports none. */
  async notify(notification: RouterNotification): Promise<number> {
    const { clients } = await this.#send(notification);
    return typeof clients === 'number' ? clients : 0;
  }

  async askClients(request: ClientsRequest): Promise<ClientsResponse | null> {
    const { response = null } = await this.#send({ kind: 'clients', request });
    if (response !== null && findShapeMismatch(CLIENTS_SHAPE, response)) throw new Error('its answer is not valid');
    return response;
  }

  #send(request: PeerRequest | PeerClientsRequest): Promise<PeerAnswer> {
    if (this.#pending.size >= MAX_PENDING_REQUESTS) return Promise.reject(new Error('too many requests are waiting'));
    const id = ++this.#lastId;
    void this.#connection.authenticated.then(socket => sendMessage(socket, { id, ...request }));
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => this.close(new Error('it did not answer in time')), RESPONSE_TIMEOUT_MS);
      this.#pending.set(id, result => {
        clearTimeout(timer);
        this.#pending.delete(id);
        if (result instanceof Error) reject(result);
        else resolve(result);
      });
    });
  }

  close(error: Error): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#onClose();
    this.#connection.socket.destroy();
    for (const finish of this.#pending.values()) finish(error);
  }
}
