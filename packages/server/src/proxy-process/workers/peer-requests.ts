// Tracks requests from one proxy worker to the others. The tracker runs in the coordinator (the proxy's main thread),
// which relays all messages between workers.

import type { WorkerPeerRequest, WorkerPeerResponse } from '@understudy/proxy';

/** A worker that does not respond within this time is omitted from the result. */
const RESPONSE_TIMEOUT_MS = 2_000;
/** Maximum number of pending requests. Further ones complete immediately with no responses. */
const MAX_PENDING = 10_000;

interface PendingRequest {
  readonly waitingFor: Set<number>;
  readonly responses: WorkerPeerResponse[];
  readonly onComplete: (responses: readonly WorkerPeerResponse[]) => void;
  readonly timer: NodeJS.Timeout;
}

/** Fans a request out to several workers and collects their responses. */
export class PeerRequestTracker {
  readonly #pending = new Map<number, PendingRequest>();
  #lastId = 0;

  /** Sends the request to these workers. `onComplete` is called once, with the responses that arrived. */
  request(
    workerIndexes: readonly number[],
    request: WorkerPeerRequest,
    send: (workerIndex: number, id: number, request: WorkerPeerRequest) => void,
    onComplete: PendingRequest['onComplete'],
  ): void {
    if (workerIndexes.length === 0 || this.#pending.size >= MAX_PENDING) return onComplete([]);
    this.#lastId += 1;
    const id = this.#lastId;
    const timer = setTimeout(() => this.#complete(id), RESPONSE_TIMEOUT_MS);
    this.#pending.set(id, { waitingFor: new Set(workerIndexes), responses: [], onComplete, timer });
    for (const workerIndex of workerIndexes) send(workerIndex, id, request);
  }

  onResponse(id: number, workerIndex: number, response: WorkerPeerResponse | null): void {
    const pending = this.#pending.get(id);
    if (pending === undefined || !pending.waitingFor.delete(workerIndex)) return;
    if (response !== null) pending.responses.push(response);
    if (pending.waitingFor.size === 0) this.#complete(id);
  }

  /** Stops waiting for a worker that has exited. */
  onWorkerExit(workerIndex: number): void {
    for (const id of this.#pending.keys()) this.onResponse(id, workerIndex, null);
  }

  #complete(id: number): void {
    const pending = this.#pending.get(id);
    if (pending === undefined) return;
    this.#pending.delete(id);
    clearTimeout(pending.timer);
    pending.onComplete(pending.responses);
  }
}
