// Suspends a session's loop while its next request waits for a connection, a primary, a replica or an internal query, and makes these waits cancellable.

import { performance } from 'node:perf_hooks';
import type { RoutableServer } from '@understudy/core/routing';
import { canceled, holdFull, noPrimary, noServer, RouterFailure } from '../errors.ts';
import type { ServerRole } from '../servers/open-pooled.ts';
import { StatementRefused } from '../servers/refusals.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { ClientUnit } from '../units/client-unit.ts';
import { MAX_ATTEMPTS } from './flights.ts';
import type { SessionParts } from './session-parts.ts';

/** Tracks the wait of the request at the head of a session's queue. */
export class HeadWait {
  readonly #parts: SessionParts;
  readonly #onOver: () => void;
  #isWaiting = false;
  /** Aborts the current wait when the client cancels. Null if the wait cannot be cancelled. */
  #cancel: (() => void) | null = null;

  /** `onResume` is called when a wait ends, so that the session evaluates its queue again. */
  constructor(parts: SessionParts, onOver: () => void) {
    this.#parts = parts;
    this.#onOver = onOver;
  }

  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  /** Blocks the queue until `work` settles. If a server rejects the work, the request fails with that error. Any other failure, such as a lost server, leads to another attempt, up to `MAX_ATTEMPTS`. */
  during(work: Promise<void>): 'blocked' {
    this.#isWaiting = true;
    const failed = (error: unknown): void => {
      const { queue, own } = this.#parts;
      const { head } = queue;
      if (head === undefined) return;
      if (error instanceof StatementRefused) {
        own.failStatement(head, new RouterFailure(error.fields));
        return queue.served(head);
      }
      head.openingsFailed += 1;
      if (head.openingsFailed >= MAX_ATTEMPTS) this.fail(head, noServer((error as Error).message));
    };
    void work.catch(failed).finally(() => {
      this.#isWaiting = false;
      this.#onOver();
    });
    return 'blocked';
  }

  /** Blocks the queue on a condition that progresses by itself, such as a replica's replay. A cancel fails the request at once, unless requests are in flight; then the cancel applies to those. */
  until(unit: ClientUnit, over: Promise<void>): 'blocked' {
    if (this.#parts.flights.size > 0) return this.during(over);
    let giveUp = (): void => undefined;
    const overOrGivenUp = new Promise<void>((resolve, reject) => {
      giveUp = resolve;
      over.then(resolve, reject);
    });
    let failing: Promise<void> | undefined;
    const cancel = (): void => {
      failing ??= this.#cancelStatement(unit);
      giveUp();
    };
    return this.during(this.interruptible(overOrGivenUp, cancel).then(() => failing));
  }

  async #cancelStatement(unit: ClientUnit): Promise<void> {
    const { queue, own } = this.#parts;
    if (queue.head !== unit) return;
    await own.failOnServer(unit);
    own.failStatement(unit, canceled());
    queue.served(unit);
  }

  /** Fails the request if it is still at the head of the queue. */
  fail(unit: ClientUnit, failure: RouterFailure): void {
    const { queue, own } = this.#parts;
    if (queue.head !== unit) return;
    own.fail(unit, failure);
    queue.served(unit);
  }

  /** Waits for a topology change, for at most `maxWaitMs`. Fails the request if its hold timeout has expired or too many requests are waiting. */
  async forTopology(unit: ClientUnit, atMostMs: number = Number.POSITIVE_INFINITY): Promise<void> {
    const { watch, options, stats } = this.#parts.context;
    const left = unit.arrivedAtMs + options.holdTimeoutMs - performance.now();
    if (left <= 0) {
      stats.holdFailures['timed-out'] += 1;
      return this.fail(unit, noPrimary(watch.reason));
    }
    if (!watch.hasRoom) {
      stats.holdFailures.full += 1;
      return this.fail(unit, holdFull());
    }
    if (unit.heldAtMs === 0) unit.heldAtMs = performance.now();
    const wait = watch.nextTopology(Math.min(left, atMostMs));
    await this.cancellable(unit, wait.over, wait.cancel);
  }

  /** Waits for a connection. Rejects as {@link SessionBackends.acquire} does. */
  forConnection(unit: ClientUnit, server: RoutableServer, role: ServerRole, term: number): Promise<ServerConnection> {
    const { servers } = this.#parts;
    return this.cancellable(unit, servers.acquire(server, role, term), () => servers.cancelAcquisition());
  }

  /** Awaits `work`. A cancel from the client calls `abort` and fails the request. */
  cancellable<T>(unit: ClientUnit, work: Promise<T>, giveUp: () => void): Promise<T> {
    return this.interruptible(work, () => {
      giveUp();
      this.fail(unit, canceled());
    });
  }

  /** Awaits `work`. A cancel from the client only calls `interrupt`; the result of `work` decides the request's outcome. */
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
