// The queue of a session's requests that have not been sent yet. The queue's size in bytes drives backpressure on the
// client.

import { isEndOfTransaction } from '@understudy/sql';
import { Deque } from '../backend/deque.ts';
import type { CancelCause } from '../errors.ts';
import type { ClientRequest } from './client-request.ts';

/**
 * Holds a session's unsent requests in order, and counts the bytes that they occupy in the router. Messages already
 * sent to a backend are not counted.
 */
export class RequestQueue extends Deque<ClientRequest> {
  bytes = 0;

  /**
   * Appends the request and counts its bytes. If the request is already last in the queue, only updates the byte count
   * for its newly received messages.
   */
  enqueue(request: ClientRequest): void {
    if (this.last !== request) this.push(request);
    this.bytes += request.progress.countQueuedBytes(request.bytes);
  }

  /**
   * Records that all messages received so far for the request were sent to a backend or answered by the router. A
   * complete request leaves the queue.
   */
  markDispatched(request: ClientRequest): void {
    this.bytes += request.progress.countQueuedBytes(0);
    if (request.complete && this.head === request) this.shift();
  }

  /**
   * Records a cancel request for the remaining parts of the running query string, if that string was split. A final
   * COMMIT or ROLLBACK is left to run, as it would be after a cancel that comes too late.
   */
  cancelQueryParts(cause: CancelCause): void {
    for (const request of this) {
      const { kind, progress, statements, hasNextPart } = request;
      if (kind === 'query' && !statements.some(isEndOfTransaction)) progress.cancelAfterPart(cause);
      if (!hasNextPart) return;
    }
  }

  /** Puts requests back at the front of the queue for a retry. */
  requeue(requests: readonly ClientRequest[]): void {
    // A request stays in the queue until its Sync has been sent.
    if (this.size > 0 && this.head === requests.at(-1)) this.shift();
    for (const request of requests) {
      request.progress.markSent(0);
      this.bytes += request.progress.countQueuedBytes(request.bytes);
    }
    this.unshiftAll(requests);
  }
}
