import { describe, expect, it } from 'vitest';
import type { ClusterState, ReplicationSlot, ServerReport, SlotHandover } from '../../../src/cluster/index.ts';
import {
  assessLogicalSlots,
  decideNextActions,
  describeLostLogicalSlots,
  planSlotMaintenance,
} from '../../../src/failover/index.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from '../view-builder.ts';

const physical = (name: string, change: Partial<ReplicationSlot> = {}): ReplicationSlot => ({
  name,
  kind: 'physical',
  active: false,
  temporary: false,
  isLost: false,
  restartLsn: 600n,
  confirmedLsn: null,
  xmin: null,
  catalogXmin: null,
  failover: false,
  synced: false,
  ...change,
});
const feed = (change: Partial<ReplicationSlot> = {}): ReplicationSlot =>
  physical('feed', { kind: 'logical', confirmedLsn: 700n, catalogXmin: 50, failover: true, ...change });
const copy = (change: Partial<ReplicationSlot> = {}): ReplicationSlot => feed({ synced: true, ...change });
const actions = (parts: ViewParts) => decideNextActions(buildView(parts), NOW_MS).map(({ action }) => action);
const cascading = streaming('n2', {
  followsAs: 'n2_t7_from_n3',
  receiver: { applicationName: 'n2_t7_from_n3', streaming: true, lastMessageAgeMs: 1 },
});

describe('slot maintenance', () => {
  interface Case {
    readonly self?: string;
    readonly idleMs?: number;
    readonly former?: readonly (readonly [string, bigint])[];
    readonly servers?: Readonly<Record<string, ServerReport>>;
    readonly state?: Partial<ClusterState>;
  }
  const plan = (slots: ReplicationSlot[], { self = 'n2', idleMs = 0, former = [], servers, state = {} }: Case = {}) =>
    planSlotMaintenance(buildView({ self, reports: healthyReports(servers), local: { slots }, state }), {
      idleMs: new Map(slots.map(({ name }) => [name, idleMs])),
      previousConfirmedLsns: new Map([['feed', 700n]]),
      formerPrimarySlots: new Map(former),
    });
  const clear = (slot: string) => [{ kind: 'set-horizon', slot, catalogXmin: null }];
  const holding = physical('understudy_n3', { xmin: 40 });

  it('a replica clears the horizon of every inactive physical slot', () => {
    expect(plan([holding])).toEqual(clear('understudy_n3'));
    expect(plan([physical('barman', { catalogXmin: 40 })])).toEqual(clear('barman'));
    expect(plan([{ ...holding, active: true }, physical('understudy_n1')])).toEqual([]);
  });

  it("a primary clears the horizon of an absent member's slot, and of no other slot", () => {
    expect(plan([holding], { self: 'n1', idleMs: 5001 })).toEqual(clear('understudy_n3'));
    expect(plan([holding], { self: 'n1', idleMs: 4999 })).toEqual([]);
    expect(plan([physical('barman', { xmin: 40 })], { self: 'n1', idleMs: 1e9 })).toEqual([]);
  });

  it.each<[string, Case]>([
    ['the cluster is paused', { state: { paused: { atMs: 0 } } }],
    ['the term is not established', { state: { rule: { ...DEFAULT_RULE, established: false } } }],
    [
      'an election runs',
      { state: { proposal: { term: 8, by: 'n3', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } } },
    ],
    ['the server does not stream', { servers: { n2: replica() } }],
  ])('a former primary keeps its slots while %s', (_, change) => {
    const former = [['feed', 600n]] as const;
    expect(plan([feed()], { former })).toEqual([{ kind: 'drop', slot: 'feed' }]);
    expect(plan([feed()], { former, ...change })).toEqual([]);
  });

  it('a slot that was created or used on the replica is kept', () => {
    expect(plan([feed()])).toEqual([]);
    expect(plan([feed({ restartLsn: 601n })], { former: [['feed', 600n]] })).toEqual([]);
  });

  it("a former primary drops another program's physical slot after a minute", () => {
    const names = ['barman', 'standby_west', 'understudy_n3'];
    const [slots, former] = [names.map(name => physical(name)), names.map(name => [name, 600n] as const)];
    expect(plan(slots, { former, idleMs: 59_000 })).toEqual([]);
    expect(plan(slots, { former, idleMs: 60_000 })).toEqual([{ kind: 'drop', slot: 'barman' }]);
  });

  it('a primary turns on the failover option of an idle logical slot', () => {
    const onPrimary = (change: Partial<ReplicationSlot>, idleMs = 1) =>
      plan([feed({ failover: false, ...change })], { self: 'n1', idleMs });
    expect(onPrimary({})).toEqual([{ kind: 'enable-failover', slot: 'feed' }]);
    expect(onPrimary({}, 0)).toEqual([]);
    for (const change of [{ active: true }, { temporary: true }, { isLost: true }, { failover: true }])
      expect(onPrimary(change)).toEqual([]);
  });

  it('a primary logs its running transactions while a consumer advances a slot that a replica lacks', () => {
    const synced = (id: string) => streaming(id, { syncedSlots: ['feed'] });
    const onPrimary = (change: Partial<ReplicationSlot>, n2 = streaming('n2')) =>
      plan([feed({ active: true, confirmedLsn: 701n, ...change })], { self: 'n1', servers: { n2, n3: synced('n3') } });
    expect(onPrimary({})).toEqual([{ kind: 'log-running-transactions' }]);
    for (const change of [{ confirmedLsn: 700n }, { active: false }, { failover: false }])
      expect(onPrimary(change)).toEqual([]);
    for (const n2 of [synced('n2'), cascading]) expect(onPrimary({}, n2)).toEqual([]);
  });

  describe('with a logical slot on the primary, a replica', () => {
    const withOriginal = (slots: ReplicationSlot[], original = feed(), n2 = streaming('n2')) =>
      plan(slots, { servers: { n1: primary({ logicalSlots: [original] }), n2 } });
    const anchor = physical('understudy_n1', { catalogXmin: 50 });

    it("protects the slot's catalog rows until its copy is usable", () => {
      expect(withOriginal([physical('understudy_n1')])).toEqual([
        { kind: 'set-horizon', slot: 'understudy_n1', catalogXmin: 50 },
        { kind: 'wake-sync-worker' },
      ]);
      expect(withOriginal([anchor, copy()])).toEqual(clear('understudy_n1'));
    });

    it('discards a copy that began at a newer transaction, unless WAL is missing too', () => {
      const stuck = copy({ temporary: true, catalogXmin: 60, confirmedLsn: null });
      expect(withOriginal([anchor, stuck])).toEqual([{ kind: 'restart-sync-worker' }]);
      expect(withOriginal([anchor, { ...stuck, restartLsn: 650n }])).toEqual([]);
    });

    it('keeps a copy that its own decoding has moved ahead of the slot', () => {
      expect(withOriginal([anchor, copy({ temporary: true, catalogXmin: 60 })])).toEqual([]);
    });

    it('does not retry a copy that begins after the slot, until the consumer has passed that position', () => {
      const slots = [anchor, copy({ temporary: true, restartLsn: 650n, confirmedLsn: null })];
      expect(withOriginal(slots)).toEqual([]);
      expect(withOriginal(slots, feed({ restartLsn: 650n }))).toEqual([{ kind: 'wake-sync-worker' }]);
    });

    it('compares transaction IDs across the wraparound', () => {
      const catalogXmin = 2 ** 32 - 5;
      expect(withOriginal([copy({ temporary: true, confirmedLsn: null })], feed({ catalogXmin }))).toEqual([
        { kind: 'restart-sync-worker' },
      ]);
    });

    it('updates a copy only when it is behind, and only if it streams from the primary', () => {
      expect(withOriginal([copy()])).toEqual([]);
      expect(withOriginal([copy({ confirmedLsn: 699n })])).toEqual([{ kind: 'wake-sync-worker' }]);
      expect(withOriginal([physical('understudy_n1')], feed(), cascading)).toEqual([]);
    });
  });
});

describe('the handover of logical slots in a switchover', () => {
  const files = { slots: [{ name: 'feed', restartLsn: '0/258', confirmedLsn: '0/2BC' }], files: {} };
  const handover: SlotHandover = { ...files, from: 'n1', timeline: 4, checkpointLsn: '0/3DE' };
  const asWinner = (slots: ReplicationSlot[], change: Partial<SlotHandover> = {}, installedHandoverLsn?: string) =>
    actions({
      self: 'n2',
      reports: [report('n2', replica(), { promisedTerm: 8 }), report('n3', replica(), { promisedTerm: 8 })],
      state: {
        rule: { ...DEFAULT_RULE, term: 8, timeline: 5, primary: 'n2', cohort: ['n3'], established: false },
        slotHandover: { ...handover, ...change },
      },
      local: { slots, installedHandoverLsn },
    })[0];

  it('the old primary stores its slots together with the proposal', () => {
    const n1: ServerReport = {
      kind: 'stopped',
      cleanShutdown: true,
      crashed: false,
      timeline: 4,
      checkpointLsn: 990n,
      logicalSlotFiles: files,
    };
    const intent = { kind: 'switchover', id: 'a', to: 'n2', fromTerm: 7, atMs: 0 } as const;
    expect(actions({ self: 'n1', reports: healthyReports({ n1 }), state: { intent } })).toMatchObject([
      { nextState: { proposal: { term: 8 }, slotHandover: handover } },
    ]);
  });

  it('the winner restarts unless it has a usable copy of exactly these slots', () => {
    expect(asWinner([])).toEqual({ kind: 'replace-logical-slots', remove: [], handover });
    for (const slots of [[copy({ temporary: true })], [copy({ isLost: true })], [copy(), copy({ name: 'dropped' })]])
      expect(asWinner(slots)).toMatchObject({ kind: 'replace-logical-slots', remove: slots.map(({ name }) => name) });
    expect(asWinner([copy()])).toMatchObject({ kind: 'promote' });
  });

  it('the winner advances a copy that is behind', () => {
    expect(asWinner([copy({ confirmedLsn: 699n })])).toMatchObject({ kind: 'promote', advanceSlots: files.slots });
    expect(asWinner([copy()])).not.toHaveProperty('advanceSlots');
  });

  it('the winner removes its copy of the only slot, if the old primary has dropped that slot', () => {
    expect(asWinner([copy()], { slots: [] })).toMatchObject({ kind: 'replace-logical-slots', remove: ['feed'] });
    expect(asWinner([], { slots: [] })).toMatchObject({ kind: 'promote' });
  });

  it('the winner drops a leftover slot only if the old primary is known to lack it', () => {
    const slots = [feed(), feed({ name: 'old' }), physical('barman')];
    const old = { name: 'old', restartLsn: '0/258' };
    expect(asWinner(slots, {}, '0/3DE')).toMatchObject({ kind: 'promote', dropIfLeftOver: [old] });
    expect(asWinner(slots.slice(1), { slots: [] })).toMatchObject({ kind: 'promote', dropIfLeftOver: [old] });
    for (const change of [{ from: 'n2' }, { timeline: 3 }, { checkpointLsn: '0/3E8' }])
      expect(asWinner(slots, { ...change, slots: [] })).not.toHaveProperty('dropIfLeftOver');
  });

  it('a handover is installed once, and only at the end of the WAL that it belongs to', () => {
    const decisions = [
      asWinner([], {}, '0/3DE'),
      asWinner([], { timeline: 3 }),
      asWinner([], { checkpointLsn: '0/3E8' }),
      asWinner([], { from: 'n2' }),
    ];
    for (const action of decisions) expect(action).toMatchObject({ kind: 'promote' });
  });
});

it('a replica that no longer streams from the primary removes its copies', () => {
  const members = { ...buildState().members, n2: memberSpec('n2', { follows: 'n3' }) };
  const local = { slots: [copy(), feed({ name: 'own', failover: false })] };
  expect(actions({ self: 'n2', reports: healthyReports({ n2: cascading }), state: { members }, local })).toEqual([
    { kind: 'replace-logical-slots', remove: ['feed'], handover: null },
  ]);
  expect(actions({ self: 'n2', reports: healthyReports(), local })).toEqual([]);
});

it('with async durability, consumers wait for the present replicas, or for all if none is present', () => {
  const both = ['understudy_n2', 'understudy_n3'];
  const awaited = (lastStreamedAtMs: Record<string, number>, synchronizedStandbySlots: string[] = []) =>
    actions({
      self: 'n1',
      reports: healthyReports({ n1: primary({ synchronousNames: '', logicalSlots: [feed()] }) }),
      state: {
        durability: { ...buildState().durability, mode: 'async' },
        rule: { ...DEFAULT_RULE, acks: 0, cohort: [] },
      },
      local: { lastStreamedAtMs, synchronizedStandbySlots, managedSlots: both },
    });
  expect(awaited({ n2: NOW_MS, n3: NOW_MS })).toEqual([{ kind: 'set-standby-slots', slots: both }]);
  expect(awaited({ n2: NOW_MS, n3: NOW_MS }, both)).toEqual([]);
  expect(awaited({ n2: NOW_MS, n3: 0 }, both)).toEqual([{ kind: 'set-standby-slots', slots: ['understudy_n2'] }]);
  expect(awaited({}, ['understudy_n2'])).toEqual([{ kind: 'set-standby-slots', slots: both }]);
});

it('a slot survives a switchover where its WAL is, and a failover where its copy is', () => {
  const state = buildState({
    members: { ...buildState().members, n4: memberSpec('n4'), n5: memberSpec('n5', { nofailover: true }) },
  });
  const reports = [
    report('n1', primary({ logicalSlots: [feed(), feed({ name: 'invalid', isLost: true })] })),
    report('n2', streaming('n2', { syncedSlots: ['feed'] })),
    report('n3', streaming('n3'), { oldestWalLsn: 600n }),
    report('n4', streaming('n4'), { oldestWalLsn: 601n }),
  ];
  const risks = assessLogicalSlots(state, id => reports.find(each => each.id === id));
  expect(risks).toMatchObject([{ name: 'feed', lostInFailoverTo: ['n3', 'n4'], lostInSwitchoverTo: ['n4'] }]);
  expect(describeLostLogicalSlots(risks, 'lostInSwitchoverTo', 'n3')).toEqual([]);
  expect(describeLostLogicalSlots(risks, 'lostInSwitchoverTo', 'n4')[0]).toContain('feed is LOST if n4');
  expect(describeLostLogicalSlots(risks, 'lostInFailoverTo', null)[0]).toContain('feed is LOST if n3 or n4');
});
