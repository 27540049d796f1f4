import type { ClusterState, MemberReport, Store, StoreListener } from '@understudy/core/cluster';
import { DEFAULT_FAILOVER_CONFIG } from '@understudy/core/cluster';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { makeReport, threeMembers } from '../../../store/test/fixture.ts';
import { synchronousStandbysAreAllInTerm } from '../../src/proxy-process/topology/leadership-proof.ts';
import { StoreTopologySource } from '../../src/proxy-process/topology/store-topology.ts';

const TTL_MS = 1000;

const establishedState: ClusterState = {
  ...threeMembers(),
  systemId: '42',
  rule: { term: 7, primary: 'n1', cohort: ['n2', 'n3'], acks: 1, timeline: 1, established: true, before: [] },
};
const primary: MemberReport = makeReport('n1', {
  openTerm: 7,
  server: {
    kind: 'primary',
    timeline: 1,
    history: [],
    insertLsn: 1n,
    flushLsn: 1n,
    senders: [],
    synchronousNames: 'ANY 1 (n2_t7, n3_t7)',
    synchronousNamesInForce: true,
  },
});

/** A store whose updates the test delivers by hand. */
class FakeStore implements Pick<Store, 'watch'> {
  listener: StoreListener | null = null;
  watch(listener: StoreListener): () => void {
    this.listener = listener;
    return () => undefined;
  }
}

function routerWith(isStillPrimary: () => Promise<boolean>): StoreTopologySource {
  const store = new FakeStore();
  const topology = new StoreTopologySource(
    store as unknown as Store,
    DEFAULT_FAILOVER_CONFIG,
    () => performance.now(),
    {
      membersDirectory: null,
      confirmation: { ttlMs: TTL_MS, isStillPrimary },
      quorumReader: { read: () => Promise.resolve({ obstacle: 'there are no servers' }), end: () => undefined },
    },
  );
  store.listener!.onState({ revision: 1, state: establishedState });
  store.listener!.onReport(primary);
  expect(topology.current().isStale).toBe(true);
  topology.confirmUpToDate(performance.now());
  return topology;
}

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

describe('the view of a router', () => {
  test('becomes stale and holds the primary after its TTL, and recovers with one confirmation', async () => {
    const topology = routerWith(() => Promise.resolve(false));
    await vi.advanceTimersByTimeAsync(TTL_MS - 1);
    expect(topology.current()).toMatchObject({ primary: { kind: 'open' } });
    expect(topology.current().isStale).toBeUndefined();
    await vi.advanceTimersByTimeAsync(TTL_MS / 5);
    expect(topology.current()).toMatchObject({ isStale: true, primary: { kind: 'unconfirmed', server: { id: 'n1' } } });
    topology.confirmUpToDate(performance.now());
    expect(topology.current()).toMatchObject({ primary: { kind: 'open' } });
    expect(topology.current().isStale).toBeUndefined();
    topology.stop();
  });

  test('G4: is stale for the first request after a pause of the process, before any timer has run', () => {
    const topology = routerWith(() => Promise.resolve(true));
    const now = vi.spyOn(performance, 'now').mockReturnValue(performance.now() + TTL_MS + 1);
    topology.checkExpiry!();
    now.mockRestore();
    expect(topology.current().isStale).toBe(true);
    topology.stop();
  });

  test('stays valid without querying the primary while the store confirms it', async () => {
    const prove = vi.fn(() => Promise.resolve(false));
    const topology = routerWith(prove);
    for (let i = 0; i < 40; i++) {
      await vi.advanceTimersByTimeAsync(TTL_MS / 5);
      topology.confirmUpToDate(performance.now() - TTL_MS / 10);
    }
    expect(topology.current().isStale).toBeUndefined();
    expect(prove).not.toHaveBeenCalled();
    topology.stop();
  });

  test('stays valid without the store while the primary proves its leadership', async () => {
    const topology = routerWith(() => Promise.resolve(true));
    await vi.advanceTimersByTimeAsync(TTL_MS * 20);
    expect(topology.current()).toMatchObject({ primary: { kind: 'open' } });
    topology.stop();
  });

  test('dates a proof from when it was requested, not when it arrived', async () => {
    const topology = routerWith(() => new Promise(resolve => setTimeout(() => resolve(true), TTL_MS * 3)));
    await vi.advanceTimersByTimeAsync(TTL_MS * 3.5);
    expect(topology.current().isStale).toBe(true);
    topology.stop();
  });
});

test.each([
  ['ANY 1 (n2_t7, n3_t7)', true],
  ['ANY 1 (n2_t6, n3_t6)', false],
  ['ANY 1 (n2_t7, n3_t6)', false],
  ['ANY 1 (n2_t17)', false],
  ['ANY 1 (understudy_nobody)', false],
  ['', false],
  ['*', false],
])('a commit under the names %j proves term 7: %s', (names, proves) => {
  expect(synchronousStandbysAreAllInTerm(names, 7)).toBe(proves);
});
