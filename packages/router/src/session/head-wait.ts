import { performance } from 'node:perf_hooks';
import type { RoutableServer } from '@understudy/core/routing';
import { canceled, holdFull, noPrimary, noServer, RouterFailure } from '../errors.ts';
import type { ServerRole } from '../servers/open-pooled.ts';
import { StatementRefused } from '../servers/refusals.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { ClientUnit } from '../units/client-unit.ts';
import { MAX_ATTEMPTS } from './flights.ts';
import type { SessionParts } from './session-parts.ts';

/** The head of a session's queue while it waits for something: a connection, a primary, an answer to a question of the router's own. */
export class HeadWait {
  readonly #parts: SessionParts;
  readonly #onOver: () => void;
  #isWaiting = false;
  /** Ends the wait, for a cancel. */
  #cancel: (() => void) | null = null;

  /** `onOver`: everything is to be decided anew. */
  constructor(parts: SessionParts, onOver: () => void) {
    this.#parts = parts;
    this.#onOver = onOver;
  }

  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  /** The head waits until the work is done. It fails with what a server refuses; a server that is lost meanwhile costs it nothing, since another one may do. */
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

  /** The head waits for something that goes on without it, such as a replica's replay. A cancel fails it at once, unless the cancel is meant for what a server has of this client. */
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

  /** Fails the unit, if it still is the head. */
  fail(unit: ClientUnit, failure: RouterFailure): void {
    const { queue, own } = this.#parts;
    if (queue.head !== unit) return;
    own.fail(unit, failure);
    queue.served(unit);
  }

  /** Waits for another topology, at most so long; fails the unit when its time is up. */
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

  /** Waits for a connection; rejects as {@link SessionServers.acquire} does. */
  forConnection(unit: ClientUnit, server: RoutableServer, role: ServerRole, term: number): Promise<ServerConnection> {
    const { servers } = this.#parts;
    return this.cancellable(unit, servers.acquire(server, role, term), () => servers.cancelAcquisition());
  }

  /** A cancel of the client calls `giveUp`, and the unit fails. */
  cancellable<T>(unit: ClientUnit, work: Promise<T>, giveUp: () => void): Promise<T> {
    return this.interruptible(work, () => {
      giveUp();
      this.fail(unit, canceled());
    });
  }

  /** A cancel of the client calls `interrupt`; what becomes of the unit follows from the work. */
  async interruptible<T>(work: Promise<T>, interrupt: () => void): Promise<T> {
    this.#cancel = interrupt;
    try {
      return await work;
    } finally {
      this.#cancel = null;
    }
  }

  /** Ends the wait. False: there is none that could be ended. */
  cancel(): boolean {
    if (this.#cancel === null) return false;
    this.#cancel();
    return true;
  }
}
