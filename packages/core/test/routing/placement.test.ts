import { describe, expect, it } from 'vitest';
import {
  chooseReadsToMove,
  chooseServer,
  createSessionConsistencyState,
  DEFAULT_READ_POLICY,
  narrowView,
  type ReadPlacement,
  type ReplicaState,
  recordBlockedReplay,
  recordReplicaRead,
  recordRequestFinish,
  SESSION_CONSISTENCY,
  type UnansweredRead,
} from '../../src/routing/index.ts';
import { buildTestView, replicaAt } from './fixtures.ts';

describe('the replicas of a read', () => {
  function candidates(
    placement: Partial<ReadPlacement>,
    reserved: Record<string, string> = {},
    changeLast: (replica: ReplicaState) => unknown = () => null,
  ): string {
    const replicas = ['n2', 'n3', 'n4'].map(id => replicaAt(id, 1n, 0));
    changeLast(replicas[2]!);
    const view = buildTestView(replicas, { policy: { roleReplicas: new Map(Object.entries(reserved)) } });
    const narrowed = narrowView(view, { role: 'app', isLong: false, avoidedReplicaId: null, ...placement }, 'auto', 0);
    return narrowed.candidates.map(({ server }) => server.id).join();
  }
  const silence = (replica: ReplicaState) => (replica.observedAtMs = Number.NEGATIVE_INFINITY);
  const block = (replica: ReplicaState) => recordBlockedReplay(replica, 0, DEFAULT_READ_POLICY.balance);

  it('are all, except one that has not answered it', () => {
    expect([candidates({}), candidates({ avoidedReplicaId: 'n3' })]).toEqual(['n2,n3,n4', 'n2,n4']);
  });

  it('are the last working one for a long read, also while its replay is blocked', () => {
    const exporting = { isLong: true, isExport: true };
    expect([candidates(exporting, {}, silence), candidates({ ...exporting, avoidedReplicaId: 'n4' })]).toEqual([
      'n4',
      '',
    ]);
    expect([undefined, block, silence].map(change => candidates({ isLong: true }, {}, change))).toEqual([
      'n4',
      'n4',
      'n3',
    ]);
  });

  it('depend on the role if one is set aside', () => {
    const reserved = { analyst: 'n4' };
    expect([candidates({}, reserved), candidates({ isLong: true }, reserved)]).toEqual(['n2,n3', 'n3']);
    expect([undefined, silence].map(change => candidates({ role: 'analyst' }, reserved, change))).toEqual(['n4', 'n3']);
  });
});

it.each([
  [2, 'replica'],
  [50, 'wait-probe'],
])('a session whose replica takes %d ms, beside one that takes 1 ms, gets the decision %s', (latencyMs, kind) => {
  const [own, other] = [replicaAt('n2', 1n, 0), replicaAt('n3', 1n, 0)];
  for (let i = 0; i < 4; i++) recordRequestFinish(own, latencyMs, 0);
  for (let i = 0; i < 4; i++) recordRequestFinish(other, 1, 0);
  const session = createSessionConsistencyState();
  recordReplicaRead(own, session);
  const request = { destination: 'replica', preference: 'auto', level: SESSION_CONSISTENCY, waitedMs: 0 } as const;
  expect(chooseServer(buildTestView([own, other]), request, session, 0, Math.random).kind).toBe(kind);
});

describe('the reads that leave their replica', () => {
  const read = (change: Partial<UnansweredRead> = {}): UnansweredRead => ({
    member: 'n2',
    ageMs: 1500,
    usualMs: 1,
    wasMoved: false,
    waitsForLock: false,
    isWorking: false,
    ...change,
  });
  const many = (count: number) => Array.from({ length: count }, () => read());

  it.each([
    ['a read that is usually quick', [read()], {}, 1],
    ['not a young one', [read({ ageMs: 900 })], {}, 0],
    ['not a report, known or new', [read({ usualMs: 400 }), read({ usualMs: null })], {}, 0],
    ['not one that was slow elsewhere too', [read({ wasMoved: true })], {}, 0],
    ['none if all replicas have such reads', [read(), read({ member: 'n3' })], {}, 0],
    ['not one that waits for a migration', [read({ waitsForLock: true })], {}, 0],
    [
      'one that waits behind blocked replay',
      [read({ waitsForLock: true, ageMs: 300, usualMs: null })],
      { isReplayBlocked: true },
      1,
    ],
    ['all of a silent replica, known or new', [...many(20), read({ usualMs: null })], { silentMs: 751 }, 21],
    ['not one with more work done than its replica has been silent', [read({ ageMs: 500 })], { silentMs: 250 }, 0],
    ['two of many, on suspicion', many(20), {}, 2],
    ['all of a sick replica', [...many(20), read({ usualMs: null })], { isStalling: true }, 21],
    ['no more than the budget', many(500), { isStalling: true }, 100],
  ])('are %s', (_name, reads, condition, count) => {
    expect(
      chooseReadsToMove(reads, () => ({ isReplayBlocked: false, isStalling: false, silentMs: 0, ...condition })),
    ).toHaveLength(count);
  });
});
