import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  allocateConnection,
  decideRouterShare,
  hasRoomForRead,
  mayPollCatalog,
  OVERDUE_AFTER_MS,
  STARVING_AFTER_MS,
} from '../../src/routing/index.ts';

const createLimit = (max: number) => ({ max, used: 0, fallbackReads: 0, allowsReservedSlots: true });
type Pool = { readonly limits: readonly ReturnType<typeof createLimit>[] };
type Connection = { readonly pool: Pool; isRead: boolean };
/** Each waiter is true if it needs a new connection. */
type Queue = {
  readonly pool: Pool;
  readonly isRead: boolean;
  readonly waiters: boolean[];
  sinceMs: number;
  served: number;
};
type Limits = Record<'server' | 'role' | 'database' | 'pool', number>;

/** Performs the allocator's steps for three roles in two databases. Even queues are for writes, odd ones for reads. */
class Server {
  readonly queues: Queue[];
  readonly busy: Connection[] = [];
  idle: Connection[] = [];
  opened = 0;
  #nowMs = 0;

  constructor(max: Limits) {
    const server = createLimit(max.server);
    const databases = [max.database, max.database].map(createLimit);
    this.queues = [max.role, max.role, max.role]
      .map(createLimit)
      .flatMap(role => databases.map(database => ({ limits: [createLimit(max.pool), role, database, server] })))
      .flatMap(pool => [false, true].map(isRead => ({ pool, isRead, waiters: [], sinceMs: 0, served: 0 })));
  }

  get hasStarvingQueue(): boolean {
    return this.queues.some(({ waiters, sinceMs }) => waiters.length > 0 && this.#nowMs - sinceMs >= STARVING_AFTER_MS);
  }

  ask(index: number, count = 1, needsNew = false): void {
    const queue = this.queues[index]!;
    if (queue.waiters.length === 0) queue.sinceMs = this.#nowMs;
    queue.waiters.push(...Array<boolean>(count).fill(needsNew));
    this.#allocate();
  }

  release(index: number, afterMs: number): void {
    this.#nowMs += afterMs;
    for (const connection of this.busy.splice(index % this.busy.length, 1)) {
      for (const limit of connection.pool.limits) limit.fallbackReads -= Number(connection.isRead);
      this.idle.push(connection);
    }
    this.#allocate();
  }

  #allocate(): void {
    const demands = this.queues
      .filter(({ waiters }) => waiters.length > 0)
      .map(queue => ({
        queue,
        pool: queue.pool,
        unservedMs: this.#nowMs - queue.sinceMs,
        isFallbackRead: queue.isRead,
        mayOpen: true,
        reservedSlots: 0,
        accepts: () => !queue.waiters[0],
      }));
    const step = allocateConnection(
      demands,
      this.idle.map(connection => ({ pool: connection.pool, connection })),
    );
    if (step === null) return;
    const { queue, pool } = step.demand;
    const needsNew = queue.waiters.shift();
    if (step.kind === 'reuse' && (needsNew || step.connection.pool !== pool))
      throw new Error('an unsuitable connection');
    const taken = step.kind === 'reuse' ? [step.connection] : step.replaced;
    this.idle = this.idle.filter(connection => !taken.includes(connection));
    for (const limit of taken.flatMap(connection => connection.pool.limits)) limit.used -= 1;
    for (const limit of pool.limits) {
      limit.used += 1;
      limit.fallbackReads += Number(queue.isRead);
    }
    this.busy.push({ pool, isRead: queue.isRead });
    this.opened += Number(step.kind === 'open');
    queue.sinceMs = this.#nowMs += 0.001;
    queue.served += 1;
    this.#allocate();
  }
}

const NONE = Number.POSITIVE_INFINITY;
const size = fc.integer({ min: 1, max: 10 });
const limits = fc.record({ server: size, role: size, database: size, pool: size });

describe('allocateConnection', () => {
  test('never exceeds a limit, and leaves no waiter beside a connection that it could use or replace', async () => {
    const events = fc.array(
      fc.tuple(fc.constantFrom('ask', 'ask-new', 'release', 'release'), fc.nat(11), fc.nat(100)),
      { minLength: 60 },
    );
    await fc.assert(
      fc.property(limits, events, (max, steps) => {
        const server = new Server(max);
        return steps.every(([kind, index, ms]) => {
          if (kind === 'release') server.release(index, ms);
          else server.ask(index, 1, kind === 'ask-new');
          const keptFree = Number(server.hasStarvingQueue);
          return server.queues.every(({ pool, waiters, isRead }) => {
            const isBlocked = pool.limits.some(
              limit =>
                server.busy.filter(each => each.pool.limits.includes(limit)).length >=
                  limit.max - (limit === pool.limits.at(-1) ? 0 : keptFree) ||
                (isRead && !hasRoomForRead(limit, -keptFree)),
            );
            return pool.limits.every(limit => limit.used <= limit.max) && (waiters.length === 0 || isBlocked);
          });
        });
      }),
      { seed: 1 },
    );
  });

  test('starves no queue, however long the others are', async () => {
    await fc.assert(
      fc.property(limits, fc.uniqueArray(fc.nat(11), { minLength: 2 }), (max, indexes) => {
        const server = new Server(max);
        for (const index of indexes) server.ask(index, 1_000);
        for (let step = 0; step < 200; step++) server.release(0, OVERDUE_AFTER_MS / 5);
        return indexes.every(index => server.queues[index]!.served > 0);
      }),
      { seed: 1, examples: [[{ server: 2, role: 1, database: 1, pool: 1 }, [0, 2, 10]]] },
    );
  });

  test('busy pools reach equal shares, and then stop replacing connections', () => {
    const server = new Server({ server: 30, role: NONE, database: NONE, pool: 30 });
    for (const index of [0, 4, 8]) server.ask(index, 1_000);
    for (let step = 0; step < 900; step++) server.release(0, 1);
    expect([0, 4, 8].map(index => server.queues[index]!.pool.limits[0]!.used)).toEqual([10, 10, 10]);
    expect(server.opened).toBe(50);
  });

  test('fallback reads of several pools leave a fifth of the server to writes', () => {
    const server = new Server({ server: 10, role: NONE, database: NONE, pool: 5 });
    for (const index of [1, 3, 5, 4]) server.ask(index, 20);
    expect([1, 3, 5, 4].map(index => server.queues[index]!.served)).toEqual([4, 4, 0, 2]);
  });
});

describe('decideRouterShare', () => {
  const claim = (claimed: number, held: number, wanted: number) => ({ claimed, held, wanted });

  test.each([
    ['half beside an equal router', claim(160, 4, 4), claim(80, 4, 4), 80],
    ['what an idle router does not need', claim(80, 80, 500), claim(24, 4, 4), 136],
    ['nothing that the other still claims', claim(60, 60, 500), claim(100, 4, 4), 60],
    ['a little when it has just started', claim(160, 4, 50), claim(160, 160, 160), 20],
    ['no idle connections that the other needs', claim(136, 136, 4), claim(24, 24, 500), 24],
  ])('a router gets %s', (_, own, other, share) => expect(decideRouterShare(160, own, [other])).toBe(share));

  test('routers that decide from the same claims stay within the limit', async () => {
    const claims = fc.array(fc.record({ claimed: fc.nat(99), held: fc.nat(99), wanted: fc.nat(300) }), {
      minLength: 1,
    });
    await fc.assert(
      fc.property(
        fc.nat(300),
        claims,
        (limit, all) =>
          all.reduce((sum, own, index) => sum + decideRouterShare(limit, own, all.toSpliced(index, 1)), 0) <= limit,
      ),
      { seed: 1 },
    );
  });
});

test.each([
  ['one of a few, on a full server', { otherCatalogs: 3 }, true],
  ['one of many, on a full server', {}, false],
  ['connected, on a full server', { isConnected: true }, false],
  ['one of many, on a server with room', { used: 50 }, true],
  ['busy', { statementsPerSecond: 30 }, true],
  ['busy, beside too many others', { statementsPerSecond: 30, otherCatalogs: 50 }, false],
])('mayPollCatalog for a database that is %s', (_, facts, expected) => {
  expect(
    mayPollCatalog({ isConnected: false, statementsPerSecond: 1, otherCatalogs: 10, used: 146, max: 146, ...facts }),
  ).toBe(expected);
});
