// Counts the connections that read the databases' catalogs against a server's budget.

import { mayPollCatalog } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import type { ConnectionRegistry } from '../backend/connection-registry.ts';
import { type CountedLimit, NO_COUNTS, recount } from './limit.ts';
import { type Claimant, type Demand, type ServerBudget } from './server-budget.ts';
import { Waiter, WaitQueue } from './wait-queue.ts';

/** The catalog connections of all databases on one server. All but one wait for their turn like clients. */
export class CatalogConnections implements Claimant {
  readonly limits: readonly CountedLimit[];
  readonly #budget: ServerBudget;
  readonly #connections: ConnectionRegistry;
  readonly #queue = new WaitQueue<Waiter<{ readonly hasRoom: Promise<unknown> }, null>>();
  /** True while the slot that the budget sets aside for a catalog is in use. */
  #usesOwnSlot = false;

  constructor(budget: ServerBudget, connections: ConnectionRegistry) {
    this.#connections = connections;
    this.#budget = budget;
    this.limits = [budget.catalogLimit, budget.limit];
  }

  get waitingCount(): number {
    return this.#queue.size;
  }

  /** See {@link mayPollCatalog}. */
  mayPoll(isConnected: boolean, statementsPerSecond: number): boolean {
    const { used, max } = this.#budget.limit;
    const otherCatalogs =
      this.#budget.catalogLimit.used + Number(this.#usesOwnSlot) - Number(isConnected) + this.waitingCount;
    return mayPollCatalog({ isConnected, statementsPerSecond, otherCatalogs, used, max });
  }

  /** Calls `connect` once there is room. Rejects as that does, or if there is no room within `timeoutMs`. */
  async open(connect: () => Promise<BackendConnection>, timeoutMs: number): Promise<BackendConnection> {
    if (this.#usesOwnSlot) await this.#waitForSlot(timeoutMs);
    else this.#usesOwnSlot = true;
    try {
      const connection = this.#connections.add(await connect(), 'any');
      connection.socket.once('close', () => this.#freeSlot());
      return connection;
    } catch (error) {
      this.#freeSlot();
      throw error;
    }
  }

  /** Fails all waiters. */
  cancelWaits(): void {
    for (const waiter of this.#queue.clear()) waiter.settle(new Error('the server is no longer in use'));
  }

  getDemands(nowMs: number): readonly Demand[] {
    if (this.#queue.size === 0) return [];
    const open = (hasRoom: Promise<unknown>): void => {
      recount(this.limits, NO_COUNTS, ONE_CONNECTION);
      this.#admitFirst(hasRoom);
    };
    return [{ ...NEW_CONNECTION, pool: this, unservedMs: this.#queue.getUnservedMs(nowMs), open }];
  }

  async #waitForSlot(timeoutMs: number): Promise<void> {
    const waiter = new Waiter<{ readonly hasRoom: Promise<unknown> }, null>(null, timeoutMs, () => {
      this.#queue.remove(waiter);
      waiter.settle(new NoRoomForCatalog(`no server connection became free within ${timeoutMs} ms`));
    });
    this.#queue.add(waiter, 'last');
    this.#budget.allocate(this);
    await (await waiter.result).hasRoom;
  }

  #admitFirst(hasRoom: Promise<unknown>): void {
    this.#queue.first?.settle({ hasRoom });
    this.#queue.advance();
  }

  #freeSlot(): void {
    if (this.#budget.catalogLimit.used > 0) recount(this.limits, ONE_CONNECTION, NO_COUNTS);
    else if (this.#queue.size > 0) this.#admitFirst(Promise.resolve());
    else this.#usesOwnSlot = false;
    this.#budget.allocate();
  }
}

/** The server works, but clients hold all connections to it. */
export class NoRoomForCatalog extends Error {}

const ONE_CONNECTION = { ...NO_COUNTS, used: 1 };
const NEW_CONNECTION = {
  isFallbackRead: false,
  mayOpen: true,
  reservedSlots: 0,
  accepts: () => false,
};
