// Handles the requests and notifications that a proxy worker receives from the other workers.

import type { SessionContext } from '@understudy/router';
import type { AdminConsole } from '../admin/console.ts';
import type { ClientAcceptor } from '../auth/client-acceptor.ts';
import type { ClientRegistry } from '../client-registry.ts';
import type { PeerHandler, PeerNotification, PeerRequest, PeerResponse } from './worker-context.ts';

/** Applies messages from other workers to this worker's clients, pools, caches and login throttle. */
export class WorkerPeerHandler implements PeerHandler {
  readonly #clients: ClientRegistry;
  readonly #context: Pick<SessionContext, 'databases' | 'pools'>;
  readonly #adminConsole: AdminConsole;
  readonly #acceptor: ClientAcceptor;

  constructor(
    clients: ClientRegistry,
    context: Pick<SessionContext, 'databases' | 'pools'>,
    adminConsole: AdminConsole,
    acceptor: ClientAcceptor,
  ) {
    this.#clients = clients;
    this.#context = context;
    this.#adminConsole = adminConsole;
    this.#acceptor = acceptor;
  }

  async handleRequest(request: PeerRequest): Promise<PeerResponse> {
    switch (request.kind) {
      case 'table':
        return { kind: 'table', rows: this.#adminConsole.localRows(request.table) };
      case 'role':
        return { kind: 'role', clients: this.#clients.countLocalByRole(request.user) };
      case 'cancel':
        await this.#clients.cancelLocal(request.key);
        return { kind: 'cancel' };
      default:
        return request satisfies never;
    }
  }

  handleNotification(notification: PeerNotification): void {
    switch (notification.kind) {
      case 'definition-changed':
        this.#context.databases.onSchemaChange(notification.database);
        return;
      case 'prepared':
        this.#context.databases.recordPreparedTransaction(notification.name, notification.hasChangedCatalog);
        return;
      case 'close-idle':
        this.#context.pools.closeIdle();
        this.#context.databases.closeIdle();
        return;
      case 'login-failed':
        this.#acceptor.recordPeerLoginFailure(notification.address, notification.user);
        return;
      default:
        notification satisfies never;
    }
  }
}
