// Tracks the clients that are connected to one proxy worker, issues their cancel keys and routes cancel requests.

import { randomInt, timingSafeEqual } from 'node:crypto';
import type { Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { TLSSocket } from 'node:tls';
import type { BackendHolder, ReportedClient } from '@understudy/core/activity';
import type { RouterTraffic } from '@understudy/core/routing';
import {
  type BackendConnection,
  type ClientSignal,
  MIN_CLIENT_PROCESS_ID,
  type RouterFailure,
  type Session,
  terminatedError,
} from '@understudy/router';
import type { BackendCancelKey } from '@understudy/wire';
import { PAGE_SIZE } from './activity/collect.ts';
import type { ClientsRequest, ClientsResponse } from './activity/sources.ts';
import { takeRandomBytes } from './random-bytes.ts';
import type { WorkerContext } from './workers/worker-context.ts';

/** Until a server has shortened it, an application's name can have thousands of bytes. */
const MAX_SHOWN_NAME_LENGTH = 63;

export type NamedBackend = Pick<BackendConnection, 'member' | 'cancelKey'>;

/** A client that has logged in. */
export interface ConnectedClient {
  readonly cancelKey: BackendCancelKey;
  readonly user: string;
  readonly database: string;
  readonly applicationName: string;
  readonly socket: Socket;
  /** The client's address and port. */
  readonly clientAddress: string;
  readonly connectedAtMs: number;
  /** Null for a replication connection. */
  readonly session: Session | null;
  /** The walsender of a replication connection, once it has logged in. */
  readonly getWalSender?: (() => NamedBackend | undefined) | undefined;
  /** Cancels the running statement. Resolves when the server has processed the request. */
  readonly cancel: () => Promise<void>;
  /** Ends the running statement, and then the connection. */
  readonly end: (failure: RouterFailure) => Promise<void>;
}

/**
 * The clients of one worker, indexed by the process ID in their cancel key. `processId % workerCount` is the index of
 * the worker that issued the key.
 */
export class ClientRegistry {
  readonly #clients = new Map<number, ConnectedClient>();
  readonly #worker: WorkerContext;

  constructor(workerContext: WorkerContext) {
    this.#worker = workerContext;
  }

  get size(): number {
    return this.#clients.size;
  }

  /** Number of clients across all workers. */
  get totalAcrossWorkers(): number {
    return this.#worker.clientCounts.total;
  }

  add(client: ConnectedClient): void {
    this.#clients.set(client.cancelKey.processId, client);
    this.#worker.clientCounts.set(this.#worker.workerIndex, this.#clients.size);
  }

  remove(key: BackendCancelKey): void {
    this.#clients.delete(key.processId);
    this.#worker.clientCounts.set(this.#worker.workerIndex, this.#clients.size);
  }

  async endAll(failure: RouterFailure): Promise<void> {
    await Promise.all([...this.#clients.values()].map(client => client.end(failure)));
  }

  all(): IterableIterator<ConnectedClient> {
    return this.#clients.values();
  }

  *sessions(): IterableIterator<Session> {
    for (const { session } of this.#clients.values()) if (session !== null) yield session;
  }

  /** Counts this worker's clients of a role. */
  countLocalByRole(user: string): number {
    let count = 0;
    for (const client of this.#clients.values()) if (client.user === user) count += 1;
    return count;
  }

  /** Counts the clients of a role across all workers. */
  async countByRole(user: string): Promise<number> {
    const responses = await this.#worker.request({ kind: 'role', user });
    return responses.reduce(
      (sum, response) => sum + (response.kind === 'role' ? response.clients : 0),
      this.countLocalByRole(user),
    );
  }

  /**
   * Creates a cancel key. Protocol 3.2 allows a secret that is long enough to be unguessable; 3.0 allows only four
   * bytes.
   */
  createCancelKey(protocolMinorVersion: number): BackendCancelKey {
    const { workerIndex, workerCount } = this.#worker;
    const randomProcessId = (): number =>
      randomInt(Math.ceil(MIN_CLIENT_PROCESS_ID / workerCount), Math.floor(0x7fffffff / workerCount)) * workerCount +
      workerIndex;
    let processId = randomProcessId();
    while (this.#clients.has(processId)) processId = randomProcessId();
    return { processId, secret: takeRandomBytes(protocolMinorVersion >= 2 ? 32 : 4) };
  }

  /**
   * Cancels the running statement of the client with this key, on whichever worker serves it. Resolves to the client's
   * role, or to null if there is no such client.
   */
  async cancel(key: BackendCancelKey): Promise<string | null> {
    const ownerIndex = key.processId % this.#worker.workerCount;
    if (ownerIndex === this.#worker.workerIndex) return this.cancelLocal(key);
    const [response] = await this.#worker.request({ kind: 'cancel', key }, ownerIndex);
    return response?.kind === 'cancel' ? response.user : null;
  }

  /** Implements `SignalClient`, on whichever worker serves the client. */
  async signal(processId: number, signal: ClientSignal | null): Promise<string | null> {
    const ownerIndex = processId % this.#worker.workerCount;
    if (ownerIndex === this.#worker.workerIndex) return this.signalLocal(processId, signal);
    const [response] = await this.#worker.request({ kind: 'signal', processId, signal }, ownerIndex);
    return response?.kind === 'signal' ? response.user : null;
  }

  signalLocal(processId: number, signal: ClientSignal | null): string | null {
    const client = this.#clients.get(processId);
    if (signal === 'cancel') void client?.cancel();
    if (signal === 'terminate') void client?.end(terminatedError());
    return client?.user ?? null;
  }

  async cancelLocal({ processId, secret }: BackendCancelKey): Promise<string | null> {
    const client = this.#clients.get(processId);
    if (client === undefined || client.cancelKey.secret.length !== secret.length) return null;
    if (!timingSafeEqual(client.cancelKey.secret, secret)) return null;
    await client.cancel();
    return client.user;
  }

  /** Counts this worker's clients by activity. A replication connection counts as active. */
  countByActivity(): RouterTraffic['sessions'] {
    const count = { active: 0, idle: 0, inTransaction: 0, pinned: 0 };
    const pinnedBy: Record<string, number> = {};
    for (const { session } of this.#clients.values()) {
      const activity = session?.activity ?? 'active';
      count[activity === 'in-transaction' ? 'inTransaction' : activity] += 1;
      if (!session?.pinned) continue;
      count.pinned += 1;
      for (const reason of session.pinReasons) pinnedBy[reason] = (pinnedBy[reason] ?? 0) + 1;
    }
    return count.pinned === 0 ? count : { ...count, pinnedBy };
  }

  /** Names the client that holds each of the worker's connections. */
  listHolders(
    connections: readonly NamedBackend[],
    clients: Iterable<readonly [number, ConnectedClient]> = this.#clients,
  ): BackendHolder[] {
    const holders = new Map<NamedBackend, string | null>(connections.map(each => [each, null]));
    for (const [id, { session, getWalSender }] of clients) {
      session?.forEachBackend(connection => holders.set(connection, String(id)));
      const walSender = getWalSender?.();
      if (walSender) holders.set(walSender, String(id));
    }
    return [...holders].map(([{ member, cancelKey }, id]) => [`${member}/${cancelKey?.processId}`, id]);
  }

  /** The cursor is the time of a login, in whose order the clients are stored. */
  listPage(after: number): Pick<ClientsResponse, 'clients' | 'next'> {
    const nowMs = performance.now();
    const clients: ReportedClient[] = [];
    let next = after;
    for (const client of this.#clients.values()) {
      if (client.connectedAtMs <= after) continue;
      if (clients.length >= PAGE_SIZE && client.connectedAtMs > next) return { clients, next };
      clients.push(describeClient(client, nowMs));
      next = client.connectedAtMs;
    }
    return { clients };
  }

  /** Returns the IDs of the clients that were signalled, and the backends that each held at that moment. */
  stop({
    action,
    targets,
  }: ClientsRequest & { readonly kind: 'stop-clients' }): Pick<ClientsResponse, 'signalled' | 'holders'> {
    const holders: BackendHolder[] = [];
    const signalled = targets.flatMap(({ id, stateTag, transactionTag }) => {
      const client = this.#clients.get(Number(id));
      if (!client) return [];
      const now = describeClient(client, 0);
      if ((stateTag ?? now.stateTag) !== now.stateTag) return [];
      if ((transactionTag ?? now.transactionTag) !== now.transactionTag) return [];
      holders.push(...this.listHolders([], [[Number(id), client]]));
      this.signalLocal(Number(id), action);
      return id;
    });
    return { signalled, holders };
  }
}

function describeClient(client: ConnectedClient, nowMs: number): ReportedClient {
  const { session } = client;
  const connectedMs = Math.round(nowMs - client.connectedAtMs);
  const described = session?.describe(nowMs);
  return {
    id: String(client.cancelKey.processId),
    clientAddress: client.clientAddress,
    application: (session?.applicationName ?? client.applicationName).slice(0, MAX_SHOWN_NAME_LENGTH),
    role: client.user,
    database: client.database,
    tls: client.socket instanceof TLSSocket,
    connectedMs,
    state: described?.state ?? 'replication',
    stateAgeMs: described?.stateAgeMs ?? connectedMs,
    stateTag: described?.stateTag ?? '',
    transactionAgeMs: described?.transactionAgeMs ?? null,
    transactionTag: described?.transactionTag ?? '',
    waitEvent: described?.waitEvent ?? null,
    statement: described?.statement ?? '',
    pins: session?.pinReasons ?? [],
    lastRoute: session?.lastRoute ?? '',
    hasOutlivedCancel: session?.hasOutlivedCancel,
  };
}
