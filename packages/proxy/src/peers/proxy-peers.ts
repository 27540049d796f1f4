// Passes cancel requests and signals on to the other proxies, because a load balancer may send them to any proxy.
//
// Anybody can send a cancel request without logging in. All requests to one peer therefore share one connection, and
// each peer has its own limit, so that a lost peer holds up no request for another.

import { lookup } from 'node:dns/promises';
import { connect, type Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { connect as connectTls } from 'node:tls';
import { type Address, formatAddress, parseAddress } from '@understudy/core/routing';
import { readNextSocketChunk } from '@understudy/router';
import type { ProxyOptions } from '../options.ts';
import {
  derivePeerKey,
  MAX_PENDING_REQUESTS,
  PEER_ACCEPTED,
  PEER_PREAMBLE,
  PEER_TLS_OPTIONS,
  type PeerRequest,
  receiveMessages,
  sendMessage,
} from './peer-protocol.ts';

const RESPONSE_TIMEOUT_MS = 5_000;
const IDLE_TIMEOUT_MS = 10_000;
/** How long the addresses of the configured names are reused. */
const ADDRESS_TTL_MS = 1_000;
const WARNING_INTERVAL_MS = 60_000;
const MAX_PEERS = 256;

type PeerOptions = Pick<ProxyOptions, 'peers' | 'discoveredPeers' | 'port' | 'router'>;

/** One worker's connections to the other proxies. They are opened on demand. */
export class ProxyPeers {
  readonly #options: PeerOptions;
  readonly #onWarning: (message: string) => void;
  readonly #links = new Map<string, PeerLink>();
  #resolved: { expiresAtMs: number; readonly addresses: Promise<readonly Address[]> } | null = null;
  #warnedAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: PeerOptions, onWarning: (message: string) => void) {
    this.#options = options;
    this.#onWarning = onWarning;
  }

  /**
   * Sends the request to all peers. Resolves to the client's role as soon as one of them has served the request, and to
   * null if none has. A peer that cannot be asked causes a warning.
   */
  async ask(request: PeerRequest): Promise<string | null> {
    const addresses = [...this.#options.discoveredPeers, ...(await this.#resolveConfiguredPeers())];
    const peers = [...new Map(addresses.map(address => [formatAddress(address), address]))];
    if (peers.length > MAX_PEERS) this.#warn(`there are more than ${MAX_PEERS}`);
    const answers = peers.slice(0, MAX_PEERS).map(async ([name, address]) => {
      const user = await this.#getLink(name, address)
        .ask(request)
        .catch((error: Error) => this.#warn(`${name}: ${error.message}`));
      return user ?? Promise.reject();
    });
    return await Promise.any(answers).catch(() => null);
  }

  stop(): void {
    for (const link of this.#links.values()) link.close(new Error('this proxy is stopping'));
  }

  #getLink(name: string, address: Address): PeerLink {
    const link =
      this.#links.get(name) ?? new PeerLink(address, this.#options.router.password, () => this.#links.delete(name));
    this.#links.set(name, link);
    return link;
  }

  /** A name stands for all its addresses, as that of a headless Service in Kubernetes does. */
  #resolveConfiguredPeers(): Promise<readonly Address[]> {
    if (this.#resolved !== null && performance.now() < this.#resolved.expiresAtMs) return this.#resolved.addresses;
    const lookups = this.#options.peers.map(async text => {
      const { host, port } = parseAddress(text, this.#options.port);
      const found = await lookup(host, { all: true }).catch((error: Error) => this.#warn(error.message));
      return (found ?? []).map(({ address }) => ({ host: address, port }));
    });
    const resolved = {
      expiresAtMs: Number.POSITIVE_INFINITY,
      addresses: Promise.all(lookups).then(lists => {
        resolved.expiresAtMs = performance.now() + ADDRESS_TTL_MS;
        return lists.flat();
      }),
    };
    this.#resolved = resolved;
    return resolved.addresses;
  }

  /** Call this after a reload. */
  forgetAddresses(): void {
    this.#resolved = null;
  }

  #warn(reason: string): undefined {
    if (performance.now() - this.#warnedAtMs < WARNING_INTERVAL_MS) return;
    this.#warnedAtMs = performance.now();
    this.#onWarning(`a request to cancel a statement was not passed on to every other proxy (${reason})`);
  }
}

/** A connection to one peer. After a failure it is closed for good, and its requests are rejected. */
class PeerLink {
  readonly #plainSocket: Socket;
  readonly #socket: Promise<Socket>;
  readonly #onClose: () => void;
  readonly #pending = new Map<number, (result: string | null | Error) => void>();
  #idleTimer: NodeJS.Timeout | undefined;
  #lastId = 0;
  #isClosed = false;

  constructor(address: Address, password: string, onClose: () => void) {
    this.#onClose = onClose;
    this.#plainSocket = connect({ ...address, noDelay: true });
    this.#watch(this.#plainSocket);
    this.#socket = this.#startTls(password);
    this.#socket.catch((error: Error) => this.close(error));
  }

  ask(request: PeerRequest): Promise<string | null> {
    if (this.#pending.size >= MAX_PENDING_REQUESTS) return Promise.reject(new Error('too many requests are waiting'));
    const id = ++this.#lastId;
    clearTimeout(this.#idleTimer);
    this.#socket.then(
      socket => sendMessage(socket, { id, ...request }),
      () => undefined,
    );
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => this.close(new Error('it did not answer in time')), RESPONSE_TIMEOUT_MS);
      this.#pending.set(id, result => {
        clearTimeout(timer);
        this.#pending.delete(id);
        if (result instanceof Error) return reject(result);
        if (this.#pending.size === 0)
          this.#idleTimer = setTimeout(() => this.close(new Error('it is idle')), IDLE_TIMEOUT_MS);
        resolve(result);
      });
    });
  }

  close(error: Error): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#onClose();
    clearTimeout(this.#idleTimer);
    this.#plainSocket.destroy();
    for (const finish of this.#pending.values()) finish(error);
  }

  #watch(socket: Socket): void {
    socket.on('error', error => this.close(error));
    socket.on('close', () => this.close(new Error('it closed the connection')));
  }

  async #startTls(password: string): Promise<Socket> {
    this.#plainSocket.write(PEER_PREAMBLE);
    const answer = await readNextSocketChunk(this.#plainSocket);
    if (!answer?.equals(PEER_ACCEPTED)) throw new Error('it does not accept requests from other proxies');
    const socket = connectTls({
      ...PEER_TLS_OPTIONS,
      socket: this.#plainSocket,
      pskCallback: () => derivePeerKey(password),
      // A server that shows a certificate instead of using the key is refused, whoever has signed it.
      checkServerIdentity: (_, { raw }) => (raw ? new Error("it does not know the router's password") : undefined),
    });
    this.#watch(socket);
    await new Promise(resolve => socket.once('secureConnect', resolve));
    receiveMessages<{ id: number; user: unknown }>(socket, ({ id, user }) =>
      this.#pending.get(id)?.(typeof user === 'string' ? user : null),
    );
    return socket;
  }
}
