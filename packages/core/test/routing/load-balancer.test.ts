import { describe, expect, it } from 'vitest';
import {
  chooseServer,
  createReplicaState,
  createSessionConsistencyState,
  DEFAULT_READ_POLICY,
  EVENTUAL_CONSISTENCY,
  expectedLatencyMs,
  type ReadPolicy,
  type ReplicaState,
  type RoutableServer,
  recordReplicaFailure,
  recordRequestFinish,
  recordRequestStart,
} from '../../src/routing/index.ts';
import { isWorthLeaving, pickReplica } from '../../src/routing/load-balancer.ts';
import { recordChoice, recordOverdueRead, recordStall } from '../../src/routing/replica-state.ts';
import { buildTestView, replicaAt, report, seededRandom, server } from './fixtures.ts';

const { balance: BALANCE } = DEFAULT_READ_POLICY;

/** A replica on which each of `workers` takes `serviceMs` per statement. A `dead` replica fails every statement. */
interface SimulatedReplica {
  readonly state: ReplicaState;
  readonly workers: number;
  serviceMs: number;
  health: 'alive' | 'dead';
}

interface SimulationResult {
  readonly finished: Map<string, number>;
  readonly failures: number;
  readonly latenciesMs: number[];
}

interface Load {
  /** Number of clients. Each waits for its response before it sends the next read. */
  readonly clients: number;
  readonly untilMs: number;
  readonly seed: number;
  readonly policy?: Partial<ReadPolicy>;
  readonly onTick?: (nowMs: number) => void;
}

const machine = (id: string, serviceMs: number, part: Partial<RoutableServer> = {}, workers = 4): SimulatedReplica => ({
  state: replicaAt(id, 1n, 0, part),
  workers,
  serviceMs,
  health: 'alive',
});

/** Runs a discrete-event simulation of closed-loop clients against replicas with queues. */
function simulate(machines: readonly SimulatedReplica[], load: Load): SimulationResult {
  const random = seededRandom(load.seed);
  const view = buildTestView(
    machines.map(one => one.state),
    { policy: { ...load.policy, readsOnPrimary: 'never' } },
  );
  const outcome: SimulationResult = { finished: new Map(), failures: 0, latenciesMs: [] };
  const freeAtMs = new Map(machines.map(one => [one, Array.from({ length: one.workers }, () => 0)]));
  // Clients start spread over the first millisecond.
  let events = Array.from({ length: load.clients }, (_, i) => ({
    atMs: i / load.clients,
    done: (): void => undefined,
  }));
  let failures = 0;
  while (events.length > 0) {
    const next = events.reduce((a, b) => (b.atMs < a.atMs ? b : a));
    events = events.filter(event => event !== next);
    const now = next.atMs;
    next.done();
    if (now >= load.untilMs) continue;
    load.onTick?.(now);
    for (const one of machines) report(one.state, 1n, now);
    const choice = chooseServer(
      view,
      { destination: 'replica', preference: 'auto', level: EVENTUAL_CONSISTENCY, waitedMs: 0 },
      createSessionConsistencyState(),
      now,
      random,
    );
    if (choice.kind !== 'replica') throw new Error(`no replica: ${choice.kind}`);
    const chosen = machines.find(one => one.state === choice.replica) as SimulatedReplica;
    recordRequestStart(chosen.state, now);
    if (chosen.health === 'dead') {
      failures++;
      recordReplicaFailure(chosen.state, 'started', now, BALANCE);
      events.push({ atMs: now + 0.1, done: () => undefined });
      continue;
    }
    const workers = freeAtMs.get(chosen) as number[];
    const worker = workers.indexOf(Math.min(...workers));
    const endMs = Math.max(now, workers[worker] as number) + chosen.serviceMs * (0.5 + random());
    workers[worker] = endMs;
    events.push({
      atMs: endMs,
      done: () => {
        recordRequestFinish(chosen.state, endMs - now, endMs);
        outcome.latenciesMs.push(endMs - now);
        outcome.finished.set(chosen.state.server.id, (outcome.finished.get(chosen.state.server.id) ?? 0) + 1);
      },
    });
  }
  return { ...outcome, failures };
}

const share = (outcome: SimulationResult, id: string): number => {
  const total = [...outcome.finished.values()].reduce((a, b) => a + b, 0);
  return (outcome.finished.get(id) ?? 0) / total;
};

describe('load balancing in simulation', () => {
  it('spreads reads evenly over equal replicas, with one client or many', () => {
    for (const clients of [1, 3, 32]) {
      const outcome = simulate([machine('n2', 1), machine('n3', 1)], { clients, untilMs: 2000, seed: 1 });
      expect(share(outcome, 'n2')).toBeGreaterThan(0.44);
      expect(share(outcome, 'n2')).toBeLessThan(0.56);
    }
  });

  it('gives a three times slower replica a proportionally smaller share under load', () => {
    const outcome = simulate([machine('fast', 1), machine('slow', 3)], { clients: 32, untilMs: 2000, seed: 2 });
    expect(share(outcome, 'slow')).toBeGreaterThan(0.15);
    expect(share(outcome, 'slow')).toBeLessThan(0.33);
  });

  it('avoids a slow replica while the fast one is idle, but sends it occasional trial reads', () => {
    const outcome = simulate([machine('fast', 1), machine('slow', 20)], { clients: 1, untilMs: 20_000, seed: 3 });
    expect(share(outcome, 'slow')).toBeLessThan(0.1);
    expect(outcome.finished.get('slow')).toBeGreaterThan(0);
  });

  it('detects that a slow replica has become fast', () => {
    const slow = machine('slow', 20);
    const outcome = simulate([machine('fast', 1), slow], {
      clients: 2,
      untilMs: 60_000,
      seed: 4,
      onTick: now => {
        if (now > 10_000) slow.serviceMs = 1;
      },
    });
    expect(share(outcome, 'slow')).toBeGreaterThan(0.25);
  });

  it('does not penalize a replica for a slow first response', () => {
    const cold = machine('cold', 1);
    recordRequestFinish(cold.state, 40, 0);
    const known = machine('known', 1);
    recordRequestFinish(known.state, 1, 0);
    // With a single client, load never makes `known` appear slow.
    const outcome = simulate([known, cold], { clients: 1, untilMs: 6000, seed: 10 });
    expect(outcome.finished.get('cold')).toBeGreaterThan(0);
    expect(expectedLatencyMs(cold.state, 6000)).toBeLessThan(3);
    expect(share(outcome, 'cold')).toBeGreaterThan(0.2);
  });

  it('gives a replica with a slow first response its share of a short burst', () => {
    const cold = machine('cold', 1);
    recordRequestFinish(cold.state, 40, 0);
    const known = machine('known', 1);
    for (let i = 0; i < 10; i++) recordRequestFinish(known.state, 1, 0);
    const outcome = simulate([known, cold], { clients: 1, untilMs: 60, seed: 11 });
    expect(share(outcome, 'cold')).toBeGreaterThan(0.3);
  });

  it('follows weights', () => {
    for (const clients of [1, 32]) {
      const outcome = simulate([machine('big', 1, { weight: 300 }, 6), machine('small', 1, { weight: 100 }, 2)], {
        clients,
        untilMs: 2000,
        seed: 5,
      });
      expect(share(outcome, 'small')).toBeGreaterThan(0.15);
      expect(share(outcome, 'small')).toBeLessThan(0.36);
    }
  });

  it('starts a new replica with a small share that grows to a full one', () => {
    const shares = [0, 2500, 6000].map(sinceMs => {
      const old = machine('old', 1);
      const fresh = machine('new', 1);
      fresh.state.admittedAtMs = -sinceMs;
      return share(simulate([old, fresh], { clients: 24, untilMs: 400, seed: 6 }), 'new');
    });
    expect(shares[0]).toBeLessThan(0.25);
    expect(shares[1]).toBeGreaterThan(shares[0] as number);
    expect(shares[2]).toBeGreaterThan(0.42);
  });

  it('prefers the local zone, and spills over to other zones under load', () => {
    const zones = (): SimulatedReplica[] => [machine('near', 1, { zone: 'a' }, 2), machine('far', 1, { zone: 'b' }, 2)];
    const lightLoad = simulate(zones(), { clients: 2, untilMs: 1000, seed: 7, policy: { zone: 'a' } });
    expect(share(lightLoad, 'far')).toBeLessThan(0.05);
    const busy = simulate(zones(), { clients: 64, untilMs: 1000, seed: 7, policy: { zone: 'a' } });
    expect(share(busy, 'far')).toBeGreaterThan(0.15);
  });

  it('ejects a dead replica after a few failures and readmits it when it recovers', () => {
    const failing = machine('ill', 1);
    failing.health = 'dead';
    const outcome = simulate([machine('well', 1), failing], {
      clients: 8,
      untilMs: 20_000,
      seed: 8,
      onTick: now => {
        failing.health = now < 5000 ? 'dead' : 'alive';
      },
    });
    // Three failures at first, three after each of the ejections of 1 and 2 seconds, plus the reads in flight.
    expect(outcome.failures).toBeGreaterThanOrEqual(9);
    expect(outcome.failures).toBeLessThan(20);
    expect(share(outcome, 'ill')).toBeGreaterThan(0.2);
  });

  it('keeps the load of each of 100 replicas near the mean', () => {
    const machines = Array.from({ length: 100 }, (_, i) => machine(`n${i}`, 5, {}, 8));
    const outcome = simulate(machines, { clients: 300, untilMs: 100, seed: 9 });
    const counts = machines.map(one => outcome.finished.get(one.state.server.id) ?? 0);
    const mean = counts.reduce((a, b) => a + b, 0) / counts.length;
    expect(Math.max(...counts)).toBeLessThan(mean * 1.6);
    expect(Math.min(...counts)).toBeGreaterThan(mean * 0.5);
  });
});

describe('ejection', () => {
  it('backs off exponentially up to a limit, and a success resets the backoff', () => {
    const replica = createReplicaState(server('n2'), 0, 'warm');
    const lengths: number[] = [];
    let now = 0;
    for (let round = 0; round < 7; round++) {
      for (let i = 0; i < BALANCE.ejectAfterFailures; i++) recordReplicaFailure(replica, 'not-started', now, BALANCE);
      lengths.push(replica.ejectedUntilMs - now);
      now = replica.ejectedUntilMs;
    }
    expect(lengths).toEqual([1000, 2000, 4000, 8000, 16_000, 30_000, 30_000]);
    recordRequestFinish(replica, 1, now);
    for (let i = 0; i < BALANCE.ejectAfterFailures; i++) recordReplicaFailure(replica, 'not-started', now, BALANCE);
    expect(replica.ejectedUntilMs - now).toBe(1000);
  });

  it('requires consecutive failures', () => {
    const replica = createReplicaState(server('n2'), 0, 'warm');
    for (let i = 0; i < 10; i++) {
      recordReplicaFailure(replica, 'not-started', i, BALANCE);
      recordReplicaFailure(replica, 'not-started', i, BALANCE);
      recordRequestFinish(replica, 1, i);
    }
    expect(replica.ejectedUntilMs).toBe(Number.NEGATIVE_INFINITY);
  });

  it('rates a replica as slower the longer it answers none of its reads', () => {
    const replica = createReplicaState(server('n2'), 0, 'warm');
    for (let i = 0; i < 5; i++) recordRequestFinish(replica, 30, 0);
    recordRequestStart(replica, 10);
    expect([20, 1010, 9010].map(nowMs => expectedLatencyMs(replica, nowMs))).toEqual([30, 1000, 9000]);
  });

  it('ejects a replica after two stalls, whatever else it answers, and for longer after each further one', () => {
    const replica = createReplicaState(server('n2'), 0, 'warm');
    const stallAt = (nowMs: number): number => {
      recordRequestFinish(replica, 1, nowMs);
      recordStall(replica, nowMs, BALANCE);
      return Math.max(0, replica.ejectedUntilMs - nowMs);
    };
    expect([0, 1000, 2000, 6000, 100_000].map(stallAt)).toEqual([0, 4000, 3000, 8000, 0]);
  });
});

describe('lag', () => {
  const policy = { ...DEFAULT_READ_POLICY, balance: { ...BALANCE, maxLagMs: 1000, maxLagBytes: 1_000_000 } };

  it('excludes a replica at the limit and readmits it with slow start at half the limit', () => {
    const replica = replicaAt('n2', 1n, 0);
    const after = (lagMs: number, nowMs: number): boolean => {
      report(replica, 1n, nowMs, policy, { lagMs });
      return replica.exceedsLagLimit;
    };
    expect([after(1000, 1), after(1001, 2), after(900, 3), after(501, 4), after(500, 5), after(900, 6)]).toEqual([
      false,
      true,
      true,
      true,
      false,
      false,
    ]);
    expect(replica.admittedAtMs).toBe(5);
  });

  it('is measured in bytes too', () => {
    const replica = replicaAt('n2', 1n, 0);
    report(replica, 1n, 1, policy, { primaryLsn: 1_000_002n });
    expect(replica.exceedsLagLimit).toBe(true);
    expect(replica.lagBytes).toBe(1_000_001);
    report(replica, 5n, 2, policy, { primaryLsn: 3n });
    expect(replica.exceedsLagLimit).toBe(false);
    expect(replica.lagBytes).toBe(0);
  });

  it('applies slow start when paused replay resumes', () => {
    const replica = replicaAt('n2', 1n, 0);
    report(replica, 1n, 10, policy, { paused: true });
    report(replica, 1n, 20, policy);
    expect(replica.admittedAtMs).toBe(20);
  });
});

it('a trial read goes to the slow local replica, although one in another zone is faster', () => {
  const slow = replicaAt('slow', 1n, 0, { zone: 'a' });
  recordOverdueRead(slow, 1_000, 0);
  report(slow, 1n, 2_000);
  const others = ['a', 'b'].map(zone => replicaAt(zone, 1n, 2_000, { zone }));
  const view = buildTestView([slow, ...others], { policy: { zone: 'a' } });
  const pick = () => pickReplica(view, EVENTUAL_CONSISTENCY, slow.position, null, 2_000, seededRandom(1))?.server.id;
  expect(pick()).toBe('slow');
  recordChoice(slow, 2_000);
  expect(pick()).toBe('a');
});

describe('a session that reads without a pause leaves its replica for a trial read', () => {
  const NOW_MS = 2_000;
  const stall = (replica: ReplicaState): void => recordStall(replica, NOW_MS - 1, BALANCE);
  const choose = (replica: ReplicaState): void => recordChoice(replica, NOW_MS);

  it.each([
    ['on one that has stalled once', 5n, [stall], true],
    ['not on one that is only idle', 5n, [], false],
    ['not on one that is ejected', 5n, [stall, stall], false],
    ['not on one that has just been chosen', 5n, [stall, choose], false],
    ['not on one that is behind', 4n, [stall], false],
  ])('%s', (_, lsn, events, expected) => {
    const [own, other] = [replicaAt('n2', 5n, NOW_MS), replicaAt('n3', lsn, 0)];
    report(other, lsn, NOW_MS);
    for (const event of events) event(other);
    expect(isWorthLeaving(buildTestView([own, other]), own, NOW_MS)).toBe(expected);
  });
});
