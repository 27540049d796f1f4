// Draws applications whose clients depend on each other, and runs them through the simulated router.

import { expect, test } from 'vitest';
import { byTier } from '../../../../../test/support/tier.ts';
import { getReserve, SequenceHold } from '../../../src/routing/index.ts';
import { SeededRandom } from '../random.ts';
import { RULES, type Rules, SimulatedRouter, type Thread } from './router.ts';

const times = <T>(length: number, make: (index: number) => T): T[] => Array.from({ length }, (_, i) => make(i));
/** In the first two, a small pool has to grow during a drain. */
const SEEDS = [74, 846, ...times(byTier({ quick: 50, full: 2_000 }), index => index + 1)];

/** Returns the threads of an application of one role that needs at most `size` connections at once. */
type Application = (router: SimulatedRouter, role: string, size: number, random: SeededRandom) => Thread[];

/** Workers queue for a lock, whose holder works on a connection that they share. */
const lockWorkers: Application = (router, role, size, random) => {
  const second = router.connect(random.pick([role, 'shared']));
  let isLocked = false;
  function* underLock(): Thread {
    while (isLocked) yield;
    isLocked = true;
    yield* router.transact(second, 'work');
    isLocked = false;
  }
  return times(size - 1, () => router.transact(router.connect(role), 'lock', underLock()));
};

/** For eight seconds, each transaction awaits another on a second connection. */
const nestedRequests: Application = (router, role, size, random) => {
  const thinkMs = random.pick([0, 50, 300, 900]);
  return times(size >> 1, function* () {
    const [first, second] = [router.connect(role), router.connect(role)];
    function* request(): Thread {
      yield* router.sleep(random.int(0, thinkMs));
      yield* router.transact(second, 'audit');
    }
    while (router.nowMs < 8_000) yield* router.transact(first, `order ${thinkMs}`, request());
  });
};

function* listen(router: SimulatedRouter, role: string, onRefusal: () => void): Thread {
  const client = router.connect(role);
  function* pin(): Thread {
    yield;
    if (!router.pin(client)) onRefusal();
  }
  yield* router.transact(client, 'listen', pin());
}

const listeners: Application = (router, role, size) =>
  times(size, () => listen(router, role, () => router.problems.add('a pin was refused')));

/** Clients that have called lastval() write again, and sometimes call it again. */
const lastvalUsers: Application = (router, role, size, random) =>
  times(size, function* () {
    const client = router.connect(role);
    client.hold.onEarlierValueRead(0);
    for (let i = 0; i < 3; i++) {
      const isUpdate = random.chance(0.5);
      function* write(): Thread {
        yield;
        client.hold.onWrite({ precedesSequenceRead: false }, isUpdate, router.nowMs);
      }
      yield* router.transact(client, 'write', write());
      yield* router.sleep(random.int(0, 200));
      if (!isUpdate && client.connection === 'none') router.problems.add('lastval() would have failed');
      if (!isUpdate && random.chance(0.5)) client.hold.onEarlierValueRead(router.nowMs);
      yield* router.sleep(random.int(0, 3_000));
    }
  });

function* after(router: SimulatedRouter, ms: number, thread: Thread): Thread {
  yield* router.sleep(ms);
  yield* thread;
}

const LOCK_ENDS_AT_MS = 9_000;

function* until(router: SimulatedRouter, atMs: number): Thread {
  yield* router.sleep(atMs - router.nowMs);
}

/** Divides the whole budget among random applications of up to three roles. */
function drawFittingClients(router: SimulatedRouter, budget: number, random: SeededRandom): Thread[] {
  const threads: Thread[] = [];
  for (let left = budget, size = 0; left > 0; left -= size) {
    size = random.int(1, left);
    const application = random.pick([lockWorkers, nestedRequests, listeners, lastvalUsers]);
    threads.push(...application(router, random.pick(['a', 'b', 'c']), size, random));
  }
  return threads;
}

const WORKLOADS = {
  'clients that fit the budget': drawFittingClients,
  'a switchover under such clients': (router, budget, random) => [
    ...drawFittingClients(router, budget, random),
    after(router, random.int(0, 6_000), router.switchOver()),
  ],
  'more users of lastval() than connections': (router, budget, random) => lastvalUsers(router, 'a', budget * 3, random),
  'more pins of one role than connections': (router, budget, random) => [
    ...times(budget + 10, () => listen(router, 'a', () => undefined)),
    ...times(random.int(1, 9), () => after(router, 9_000, router.transact(router.connect('b'), 'write'))),
  ],
  'more writers behind a lock than connections': (router, budget) =>
    times(budget + 10, () => router.transact(router.connect('a'), 'write', until(router, LOCK_ENDS_AT_MS))),
  'writers that give up behind a lock and retry': (router, budget) =>
    times(budget + 10, i => {
      const client = router.connect('a');
      return after(router, i * 100, router.transact(client, 'write', router.abandon(client, LOCK_ENDS_AT_MS)));
    }),
  'long statements': (router, budget) =>
    times(budget >> 1, () => {
      const client = router.connect('a');
      return router.transact(client, 'read', router.runLongStatement(client));
    }),
} satisfies Record<string, typeof drawFittingClients>;
type Workload = keyof typeof WORKLOADS;

function simulate(workload: Workload, seed: number, rules: Rules): string[] {
  const random = new SeededRandom(seed, 0);
  const budget = random.int(6, 60);
  // The reserve comes on top of the connections that the applications may use.
  const max = budget + getReserve(budget + getReserve(budget));
  const router = new SimulatedRouter(rules, random.int(1, budget), max);
  const bystanders = [1_000, 4_000, 7_500].map(ms => after(router, ms, router.checkBystander()));
  router.run([...WORKLOADS[workload](router, budget, random), ...bystanders]);
  router.run([router.checkRecovery()]);
  return [...router.problems];
}

test.each(Object.keys(WORKLOADS) as Workload[])('G11: everybody finishes with %s', workload => {
  expect(SEEDS.flatMap(seed => simulate(workload, seed, RULES).map(problem => `${seed}: ${problem}`))).toEqual([]);
});

test('a drain begins no long transaction that it would have to end', () => {
  const router = new SimulatedRouter(RULES, 5, 100);
  const work = (kind: string, ms: number): Thread => router.transact(router.connect('a'), kind, router.sleep(ms));
  router.run([
    work('import', 4_000),
    after(router, 100, router.switchOver()),
    after(router, 3_300, work('report', 2_000)),
    after(router, 1_800, work('import', 4_000)),
  ]);
  expect([...router.problems]).toEqual([]);
});

test('a pool that is merely busy does not grow, however long its queue is', () => {
  const router = new SimulatedRouter(RULES, 5, 100);
  router.run(times(170, () => router.transact(router.connect('a'), 'write', router.sleep(800))));
  expect([router.maxPoolSize, ...router.problems]).toEqual([5]);
});

test('a pool grows if its queue moves through the one connection that is not blocked', () => {
  const router = new SimulatedRouter(RULES, 5, 100);
  const work = (ms: number): Thread => router.transact(router.connect('a'), 'write', router.sleep(ms));
  router.run([...times(4, () => work(60_000)), ...times(80, () => work(500))]);
  expect([router.maxPoolSize, ...router.problems]).toEqual([9]);
});

/** Holds after any write, whoever waits. */
class UnyieldingHold extends SequenceHold {
  override onWrite(write: { precedesSequenceRead: boolean }, _: boolean, nowMs: number): void {
    super.onWrite(write, false, nowMs);
  }

  override expire(nowMs: number): void {
    super.expire(nowMs, false);
  }
}

test.each<[string, Partial<Rules>, Workload, string]>([
  ['pools never grow', { decideOnWait: () => 'wait' }, 'clients that fit the budget', 'a client timed out'],
  [
    'holds never yield',
    { SequenceHold: UnyieldingHold },
    'more users of lastval() than connections',
    'a client waited beside an idle backend',
  ],
  [
    'a drain admits nothing',
    { mayBeginDuringDrain: () => false },
    'a switchover under such clients',
    'a switchover failed a transaction',
  ],
  [
    'a drain admits everything',
    { mayBeginDuringDrain: () => true },
    'a switchover under such clients',
    'a switchover failed a transaction',
  ],
  [
    'pins have no limit',
    { hasRoomForPin: () => true },
    'more pins of one role than connections',
    'a bystander was not served',
  ],
  [
    'growth takes the reserve',
    { mayUseReserve: () => true },
    'more writers behind a lock than connections',
    'a bystander was not served',
  ],
  [
    'abandoned backends are forgotten',
    { countsAbandoned: false },
    'writers that give up behind a lock and retry',
    'the budget was exceeded',
  ],
  ['long statements pin', { pinsLongStatements: true }, 'long statements', 'a client without state holds a backend'],
])('the simulation finds the fault if %s', (_, change, workload, problem) => {
  expect(SEEDS.some(seed => simulate(workload, seed, { ...RULES, ...change }).includes(problem))).toBe(true);
});
