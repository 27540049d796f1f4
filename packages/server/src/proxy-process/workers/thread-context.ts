// The `WorkerContext` of a worker thread, and the messages that the worker exchanges with other workers. These messages
// pass through the proxy's main thread, which is called the coordinator.

import {
  type PeerMessageHandler,
  PerWorkerCounter,
  type WorkerContext,
  type WorkerPeerNotification,
  type WorkerPeerRequest,
  type WorkerPeerResponse,
} from '@understudy/proxy';
import { SharedProbes, SharedReplays } from '@understudy/router';
import type { IpcLink } from '@understudy/store';
import type { ProxyStartMessage } from '../messages.ts';

/** The `workerData` of a worker thread. */
export interface WorkerThreadData {
  readonly startMessage: ProxyStartMessage;
  readonly workerIndex: number;
  readonly workerCount: number;
  readonly listenFd: number;
  readonly commitCounterMemory: SharedArrayBuffer;
  readonly clientCountMemory: SharedArrayBuffer;
  readonly probeMemory: SharedArrayBuffer;
  readonly replayMemory: SharedArrayBuffer;
}

/** A message from a worker to the coordinator. */
export type MessageToMainThread =
  | {
      readonly kind: 'request';
      readonly id: number;
      readonly workerIndex: number | null;
      readonly request: WorkerPeerRequest;
    }
  | { readonly kind: 'response'; readonly id: number; readonly response: WorkerPeerResponse | null }
  | { readonly kind: 'broadcast'; readonly notification: WorkerPeerNotification };

/** A message from the coordinator to a worker. */
export type MessageFromCoordinator =
  | { readonly kind: 'peer-request'; readonly id: number; readonly request: WorkerPeerRequest }
  | { readonly kind: 'responses'; readonly id: number; readonly responses: readonly WorkerPeerResponse[] }
  | { readonly kind: 'notification'; readonly notification: WorkerPeerNotification };

/** Reaches the other workers by sending messages through the coordinator. */
export class ThreadWorkerContext implements WorkerContext {
  readonly workerIndex: number;
  readonly workerCount: number;
  readonly listenFd: number;
  readonly commitCounterMemory: SharedArrayBuffer;
  readonly clientCounts: PerWorkerCounter;
  readonly sharedProbes: SharedProbes;
  readonly sharedReplays: SharedReplays;
  readonly #coordinator: IpcLink;
  readonly #pendingRequests = new Map<number, (responses: readonly WorkerPeerResponse[]) => void>();
  #handler: PeerMessageHandler | null = null;
  #lastId = 0;

  constructor(data: WorkerThreadData, coordinator: IpcLink) {
    this.workerIndex = data.workerIndex;
    this.workerCount = data.workerCount;
    this.listenFd = data.listenFd;
    this.commitCounterMemory = data.commitCounterMemory;
    this.clientCounts = new PerWorkerCounter(data.clientCountMemory);
    this.sharedProbes = new SharedProbes(data.probeMemory, data.workerIndex);
    this.sharedReplays = new SharedReplays(data.replayMemory, data.workerIndex);
    this.#coordinator = coordinator;
    coordinator.onMessage(message => this.#onMessage(message as MessageFromCoordinator));
  }

  setPeerHandler(handler: PeerMessageHandler): void {
    this.#handler = handler;
  }

  request(request: WorkerPeerRequest, workerIndex: number | null = null): Promise<readonly WorkerPeerResponse[]> {
    this.#lastId += 1;
    const id = this.#lastId;
    return new Promise(resolve => {
      this.#pendingRequests.set(id, resolve);
      this.#send({ kind: 'request', id, workerIndex, request });
    });
  }

  broadcast(notification: WorkerPeerNotification): void {
    this.#send({ kind: 'broadcast', notification });
  }

  #send(message: MessageToMainThread): void {
    this.#coordinator.send(message);
  }

  #onMessage(message: MessageFromCoordinator): void {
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

  async #respondTo(request: WorkerPeerRequest): Promise<WorkerPeerResponse | null> {
    try {
      return (await this.#handler?.handleRequest(request)) ?? null;
    } catch {
      return null;
    }
  }
}
