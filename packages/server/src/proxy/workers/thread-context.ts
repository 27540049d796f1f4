// The `WorkerContext` of a worker thread, and the messages that it exchanges with other workers through the hub (the proxy's main thread).

import type { IpcLink } from '../../store/link.ts';
import type { ProxyStartMessage } from '../messages.ts';
import { PerWorkerCounter } from './shared-counts.ts';
import type { PeerHandler, PeerNotification, PeerRequest, PeerResponse, WorkerContext } from './worker-context.ts';

/** The `workerData` of a worker thread. */
export interface WorkerThreadData {
  readonly begin: ProxyStartMessage;
  readonly slot: number;
  readonly slots: number;
  readonly listenFd: number;
  readonly commits: SharedArrayBuffer;
  readonly counts: SharedArrayBuffer;
}

/** A message from a worker to the hub. */
export type MessageToHub =
  | { readonly kind: 'request'; readonly id: number; readonly slot: number | null; readonly request: PeerRequest }
  | { readonly kind: 'response'; readonly id: number; readonly response: PeerResponse | null }
  | { readonly kind: 'broadcast'; readonly notification: PeerNotification };

/** A message from the hub to a worker. */
export type MessageFromHub =
  | { readonly kind: 'peer-request'; readonly id: number; readonly request: PeerRequest }
  | { readonly kind: 'responses'; readonly id: number; readonly responses: readonly PeerResponse[] }
  | { readonly kind: 'notification'; readonly notification: PeerNotification };

/** Reaches the other workers by sending messages through the hub. */
export class ThreadWorkerContext implements WorkerContext {
  readonly slot: number;
  readonly slots: number;
  readonly listenFd: number;
  readonly commits: SharedArrayBuffer;
  readonly clients: PerWorkerCounter;
  readonly #hub: IpcLink;
  readonly #pendingRequests = new Map<number, (responses: readonly PeerResponse[]) => void>();
  #handler: PeerHandler | null = null;
  #lastId = 0;

  constructor({ slot, slots, listenFd, commits, counts }: Omit<WorkerThreadData, 'begin'>, hub: IpcLink) {
    this.slot = slot;
    this.slots = slots;
    this.listenFd = listenFd;
    this.commits = commits;
    this.clients = new PerWorkerCounter(counts);
    this.#hub = hub;
    hub.onMessage(message => this.#onMessage(message as MessageFromHub));
  }

  setPeerHandler(handler: PeerHandler): void {
    this.#handler = handler;
  }

  request(request: PeerRequest, slot: number | null = null): Promise<readonly PeerResponse[]> {
    this.#lastId += 1;
    const id = this.#lastId;
    return new Promise(resolve => {
      this.#pendingRequests.set(id, resolve);
      this.#send({ kind: 'request', id, slot, request });
    });
  }

  broadcast(notification: PeerNotification): void {
    this.#send({ kind: 'broadcast', notification });
  }

  #send(message: MessageToHub): void {
    this.#hub.send(message);
  }

  #onMessage(message: MessageFromHub): void {
    switch (message.kind) {
      case 'peer-request':
        void this.#respondTo(message.request).then(response =>
          this.#send({ kind: 'response', id: message.id, response }),
        );
        return;
      case 'responses':
        this.#pendingRequests.get(message.id)?.(message.responses);
        this.#pendingRequests.delete(message.id);
        return;
      case 'notification':
        this.#handler?.handleNotification(message.notification);
        return;
      default:
        message satisfies never;
    }
  }

  async #respondTo(request: PeerRequest): Promise<PeerResponse | null> {
    try {
      return (await this.#handler?.handleRequest(request)) ?? null;
    } catch {
      return null;
    }
  }
}
