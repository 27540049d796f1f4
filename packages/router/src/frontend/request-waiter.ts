// Suspends a session's loop while its next request waits for a connection, a primary, a replica or an internal query,
// and makes these waits cancellable.

import { performance } from 'node:perf_hooks';
import type { RoutableServer } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { holdQueueFullError, noPrimaryError, noServerError, queryCanceledError, RouterFailure } from '../errors.ts';
import type { ServerRole } from '../pool/open-connection.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { MAX_ATTEMPTS } from './in-flight-queue.ts';
import type { SessionParts } from './session-parts.ts';

/** Tracks the wait of the request at the head of a session's queue. */
export class RequestWaiter {
  readonly #parts: SessionParts;
  readonly #onResume: () => void;
  #isWaiting = false;
  /** Aborts the current wait when the client cancels. Null if the wait cannot be cancelled. */
  #cancel: (() => void) | null = null;

  /** `onResume` is called when a wait ends, so that the session evaluates its queue again. */
  constructor(parts: SessionParts, onResume: () => void) {
    this.#parts = parts;
    this.#onResume = onResume;
  }

  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  /** Blocks the queue until `work` resolves or rejects. If a server rejects the work, the request at the head of the queue fails with that error. Any other failure, such as a lost server, leads to another attempt, up to `MAX_REQUEST_ATTEMPTS`. */
  blockOn(work: Promise<void>): 'blocked' {
    this.#isWaiting = true;
    const failed = (error: unknown): void => {
      const { queue, responder } = this.#parts;
      const { head } = queue;
      if (head === undefined) return;
      if (error instanceof StatementRefused) {
        responder.failStatement(head, new RouterFailure(error.fields));
        return queue.markServed(head);
      }
      head.connectFailures += 1;
      if (head.connectFailures >= MAX_ATTEMPTS) this.fail(head, noServerError((error as Error).message));
    };
    void work.catch(failed).finally(() => {
      this.#isWaiting = false;
      this.#onResume();
    });
    return 'blocked';
  }

  /** Blocks the queue until `condition` resolves. The condition must need no cleanup if it is abandoned, like a wait for a replica's WAL replay. A cancel from the client fails the request at once, unless earlier requests are in flight, in which case the cancel goes to their backend. */
  blockOnCancellable(request: ClientRequest, condition: Promise<void>): 'blocked' {
    if (this.#parts.inFlight.size > 0) return this.blockOn(condition);
    let abort = (): void => undefined;
    const doneOrAborted = new Promise<void>((resolve, reject) => {
      abort = resolve;
      condition.then(resolve, reject);
    });
    let failing: Promise<void> | undefined;
    const cancel = (): void => {
      failing ??= this.#cancelStatement(request);
      abort();
    };
    return this.blockOn(this.interruptible(doneOrAborted, cancel).then(() => failing));
  }

  async #cancelStatement(request: ClientRequest): Promise<void> {
    const { queue, responder } = this.#parts;
    if (queue.head !== request) return;
    await responder.abortBackendTransaction(request);
    responder.failStatement(request, queryCanceledError());
    queue.markServed(request);
  }

  /** Fails the request if it is still at the head of the queue. */
  fail(request: ClientRequest, failure: RouterFailure): void {
    const { queue, responder } = this.#parts;
    if (queue.head !== request) return;
    responder.fail(request, failure);
    queue.markServed(request);
  }

  /** Waits for a topology change, for at most `maxWaitMs`. Fails the request if too many requests are waiting, or if its hold timeout (the longest time that a request may wait for a primary) has expired. */
  async waitForTopology(request: ClientRequest, maxWaitMs: number = Number.POSITIVE_INFINITY): Promise<void> {
    const { watch, options, stats } = this.#parts.context;
    const remainingMs = request.arrivedAtMs + options.holdTimeoutMs - performance.now();
    if (remainingMs <= 0) {
      stats.holdFailures['timed-out'] += 1;
      return this.fail(request, noPrimaryError(watch.reason));
    }
    if (!watch.canHoldMore) {
      stats.holdFailures.full += 1;
      return this.fail(request, holdQueueFullError());
    }
    if (request.heldAtMs === 0) request.heldAtMs = performance.now();
    const wait = watch.nextTopology(Math.min(remainingMs, maxWaitMs));
    await this.cancellable(request, wait.over, wait.cancel);
  }

  /** Waits for a connection. Rejects as {@link SessionBackends.acquire} does. */
  waitForConnection(
    request: ClientRequest,
    server: RoutableServer,
    role: ServerRole,
    term: number,
  ): Promise<BackendConnection> {
    const { backends } = this.#parts;
    return this.cancellable(request, backends.acquire(server, role, term), () => backends.cancelAcquisition());
  }

  /** Awaits `work`. A cancel from the client calls `abort` and fails the request. */
  cancellable<T>(request: ClientRequest, work: Promise<T>, abort: () => void): Promise<T> {
    return this.interruptible(work, () => {
      abort();
      this.fail(request, queryCanceledError());
    });
  }

  /**
   * Awaits `work`. A cancel from the client only calls `interrupt`; the result of `work` decides the request's outcome.
   */
  async interruptible<T>(work: Promise<T>, interrupt: () => void): Promise<T> {
    this.#cancel = interrupt;
    try {
      return await work;
    } finally {
      this.#cancel = null;
    }
  }

  /** Cancels the current wait. Returns false if there is no cancellable wait. */
  cancel(): boolean {
    if (this.#cancel === null) return false;
    this.#cancel();
    return true;
  }
}
