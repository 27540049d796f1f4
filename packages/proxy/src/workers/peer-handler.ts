// Handles the requests and notifications that a proxy worker receives from the other workers.

import { performance } from 'node:perf_hooks';
import { applyDatabaseNotification, type RouterNotification, type SessionContext } from '@understudy/router';
import type { RouterSource } from '../activity/sources.ts';
import type { AdminConsole } from '../admin/console.ts';
import type { ClientAcceptor } from '../auth/client-acceptor.ts';
import type { SeenRoles } from '../auth/seen-roles.ts';
import type { ClientLimit } from '../client-limit.ts';
import type { ClientRegistry } from '../client-registry.ts';
import type { ProxyPeers } from '../peers/proxy-peers.ts';
import type {
  PeerMessageHandler,
  WorkerPeerNotification,
  WorkerPeerRequest,
  WorkerPeerResponse,
} from './worker-context.ts';

/** Applies messages from other workers to this worker's clients, pools, caches and login throttle. */
export class WorkerPeerHandler implements PeerMessageHandler {
  readonly #clients: ClientRegistry;
  readonly #context: () => Pick<SessionContext, 'databases' | 'pools'>;
  readonly #adminConsole: AdminConsole;
  readonly #acceptor: ClientAcceptor;
  readonly #peers: ProxyPeers;
  readonly #askClients: RouterSource['ask'];
  readonly #limit: ClientLimit;
  readonly #seenRoles: SeenRoles;

  constructor(
    clients: ClientRegistry,
    context: () => Pick<SessionContext, 'databases' | 'pools'>,
    adminConsole: AdminConsole,
    acceptor: ClientAcceptor,
    peers: ProxyPeers,
    askClients: RouterSource['ask'],
    limit: ClientLimit,
    seenRoles: SeenRoles,
  ) {
    this.#clients = clients;
    this.#context = context;
    this.#adminConsole = adminConsole;
    this.#acceptor = acceptor;
    this.#peers = peers;
    this.#askClients = askClients;
    this.#limit = limit;
    this.#seenRoles = seenRoles;
  }

  async handleRequest(request: WorkerPeerRequest): Promise<WorkerPeerResponse> {
    switch (request.kind) {
      case 'notification':
        return { kind: 'notification', clients: await this.applyNotification(request.notification) };
      case 'table':
        return { kind: 'table', rows: this.#adminConsole.localRows(request.table) };
      case 'clients':
        return { kind: 'clients', response: await this.#askClients(request.request) };
      case 'role':
        return { kind: 'role', clients: this.#clients.countLocalByRole(request.user) };
      case 'signal':
        return { kind: 'signal', user: this.#clients.signalLocal(request.processId, request.signal) };
      case 'cancel':
        return { kind: 'cancel', user: await this.#clients.cancelLocal(request.key) };
      case 'stopping-peers':
        return { kind: 'stopping-peers', user: await this.#peers.askStoppingPeers(request.request) };
      default:
        return request satisfies never;
    }
  }

  /** Resolves to the number of clients that the notification asks for, or to 0. */
  async applyNotification(notification: RouterNotification): Promise<number> {
    if (notification.kind === 'close-idle' || notification.kind === 'show-clients')
      return await applyDatabaseNotification(this.#context(), notification);
    this.handleNotification(notification);
    return 0;
  }

  handleNotification(
    notification: WorkerPeerNotification | Exclude<RouterNotification, { kind: 'close-idle' | 'show-clients' }>,
  ): void {
    switch (notification.kind) {
      case 'definition-changed':
        this.#context().databases.onSchemaChange(notification.database, notification.change);
        return;
      case 'catalog-polled':
        this.#context().databases.onPeerPoll(notification.database, notification.digest);
        return;
      case 'prepared':
        this.#context().databases.recordPreparedTransaction(notification.name, notification.hasChangedCatalog);
        return;
      case 'extension-updated':
        this.#context().pools.replaceConnections(notification.database);
        return;
      case 'full':
        this.#limit.recordFull(performance.now());
        return;
      case 'role-seen':
        this.#seenRoles.onPeerFact(notification.fact);
        return;
      case 'login-failed':
        this.#acceptor.recordLoginFailureFromOtherWorker(notification.address, notification.user);
        return;
      default:
        notification satisfies never;
    }
  }
}
