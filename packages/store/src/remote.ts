// The client side of store access over IPC. `serveStore` is the other end.

import type {
  ClusterState,
  CompareAndSwapResult,
  MemberReport,
  Store,
  StoreListener,
  VersionedState,
} from '@understudy/core/cluster';
import { StoreCache } from './cache.ts';
import type { IpcLink, MessageFromStore, StoreRequest } from './link.ts';

/** Maximum number of requests in flight. An agent normally has only a few. */
const MAX_PENDING_REQUESTS = 256;

interface PendingRequest {
  resolve(value: never): void;
  reject(error: Error): void;
}

type RequestBody = StoreRequest extends infer R ? (R extends StoreRequest ? Omit<R, 'id'> : never) : never;

/**
 * Gives an agent process access to the supervisor's store, by forwarding each call over IPC. All requests are rejected
 * once the link closes.
 */
export class RemoteStore implements Store {
  readonly #link: IpcLink;
  readonly #pending = new Map<number, PendingRequest>();
  readonly #cache = new StoreCache(null);
  #nextId = 1;
  #closed = false;

  constructor(link: IpcLink) {
    this.#link = link;
    link.onMessage(message => this.#receive(message as MessageFromStore));
    link.onClose(() => this.#closeWithError(new Error('the link to the store is closed')));
  }

  read(): Promise<VersionedState> {
    return this.#request<VersionedState>({ kind: 'read' });
  }

  compareAndSwap(expectedRevision: number, next: ClusterState): Promise<CompareAndSwapResult> {
    return this.#request<CompareAndSwapResult>({ kind: 'change', expectedRevision, next });
  }

  async publishReport(report: MemberReport): Promise<void> {
    await this.#request<null>({ kind: 'report', report });
  }

  watch(listener: StoreListener): () => void {
    return this.#cache.watch(listener);
  }

  close(): Promise<void> {
    this.#closeWithError(new Error('the store was closed'));
    this.#cache.close();
    return Promise.resolve();
  }

  #request<T>(request: RequestBody): Promise<T> {
    if (this.#closed) return Promise.reject(new Error('the link to the store is closed'));
    if (this.#pending.size >= MAX_PENDING_REQUESTS)
      return Promise.reject(new Error(`${MAX_PENDING_REQUESTS} requests to the store are unanswered`));
    const id = this.#nextId++;
    return new Promise<T>((resolve, reject) => {
      this.#pending.set(id, { resolve, reject });
      this.#link.send({ ...request, id });
    });
  }

  #receive(message: MessageFromStore): void {
    if (this.#closed) return;
    switch (message.kind) {
      case 'answer':
        this.#takePending(message.id)?.resolve(message.value as never);
        return;
      case 'error':
        this.#takePending(message.id)?.reject(new Error(message.message));
        return;
      case 'state':
        this.#cache.applyState(message.now);
        return;
      case 'report':
        this.#cache.applyReport(message.report);
        return;
      default:
        message satisfies never;
    }
  }

  #takePending(id: number): PendingRequest | undefined {
    const pending = this.#pending.get(id);
    this.#pending.delete(id);
    return pending;
  }

  #closeWithError(error: Error): void {
    this.#closed = true;
    for (const pending of this.#pending.values()) pending.reject(error);
    this.#pending.clear();
  }
}
