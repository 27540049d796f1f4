import { describe, expect, it } from 'vitest';
import type { ClusterState, DurabilitySettings, PrimaryServerReport } from '../../../src/cluster/index.ts';
import {
  decideNextActions,
  filterSyncStandbysByZone,
  formatSynchronousStandbyNames,
} from '../../../src/failover/index.ts';
import {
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

const durability: DurabilitySettings = {
  mode: 'quorum',
  acks: 1,
  whenAlone: 'continue',
  acksFrom: 'other-zones',
  maxLossBytes: 0,
};
const members = {
  n1: memberSpec('n1', { zone: 'east' }),
  n2: memberSpec('n2', { zone: 'east' }),
  n3: memberSpec('n3', { zone: 'west' }),
};
const CROSS_ZONE_RULE = { ...DEFAULT_RULE, cohort: ['n3'] };

const actions = (parts: ViewParts) =>
  decideNextActions(buildView({ ...parts, state: { members, durability, ...parts.state } }), NOW_MS).map(
    ({ action }) => action,
  );
const namesOf = (cohort: readonly string[]): Partial<PrimaryServerReport> => ({
  synchronousNames: formatSynchronousStandbyNames({ cohort, acks: 1 }, 7),
});
const asPrimary = (
  state: Partial<ClusterState>,
  server: Partial<PrimaryServerReport>,
  local: ViewParts['local'] = {},
) => actions({ self: 'n1', state, reports: healthyReports({ n1: primary(server) }), local });

describe('acksFrom: other-zones', () => {
  const counted = (change: Partial<DurabilitySettings>, ids: readonly string[], home = 'n1') =>
    filterSyncStandbysByZone(
      { members: { ...members, n4: memberSpec('n4') }, durability: { ...durability, ...change } },
      home,
      ids,
    );

  it('selects the replicas in other zones while there are any', () => {
    expect(counted({}, ['n2', 'n3', 'n4'])).toEqual(['n3']);
    expect(counted({}, ['n2', 'n4'])).toEqual(['n2', 'n4']);
    expect(counted({}, ['n2', 'n3'], 'n4')).toEqual(['n2', 'n3']);
    expect(counted({ acksFrom: 'any-zone' }, ['n2', 'n3'])).toEqual(['n2', 'n3']);
  });

  it('shrinks the cohort in the safe order, PostgreSQL first', () => {
    expect(asPrimary({}, {})).toEqual([{ kind: 'set-synchronous-names', synchronousNames: 'ANY 1 (n3_t7)' }]);
    const names = namesOf(['n3']);
    const local = { appliedSynchronousNames: { names: names.synchronousNames!, lsn: 1000n } };
    expect(asPrimary({}, names, local)).toMatchObject([
      { kind: 'change-store', nextState: { rule: { cohort: ['n3'], acks: 1 } } },
    ]);
    expect(asPrimary({ rule: CROSS_ZONE_RULE }, names)).toEqual([]);
  });

  it("falls back to the primary's zone when no other is left, unless whenAlone is block", () => {
    const senders = primary().senders.filter(({ applicationName }) => applicationName === 'n2_t7');
    const away = { lastStreamedAtMs: { n2: NOW_MS, n3: NOW_MS - 6000 } };
    expect(asPrimary({ rule: CROSS_ZONE_RULE }, { ...namesOf(['n3']), senders }, away)).toMatchObject([
      { kind: 'change-store', nextState: { rule: { cohort: ['n2', 'n3'], acks: 1 } } },
    ]);
    const block = { rule: CROSS_ZONE_RULE, durability: { ...durability, whenAlone: 'block' } } as const;
    expect(asPrimary(block, { ...namesOf(['n3']), senders }, away)).toEqual([
      { kind: 'alarm', code: 'writes-blocked' },
    ]);
  });

  it('applies to the initial cohort of a new term', () => {
    const proposal = { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;
    const all = { ...members, n4: memberSpec('n4', { zone: 'west' }), n5: memberSpec('n5', { zone: 'east' }) };
    const votes = ['n2', 'n3', 'n4', 'n5'].map(id => report(id, replica(), { promisedTerm: 8 }));
    const reports = [report('n1', primary()), ...votes];
    const state = { rule: { ...CROSS_ZONE_RULE, cohort: ['n3', 'n4'] }, members: all, proposal };
    expect(actions({ self: 'n2', state, reports, silentMs: { n1: 5000 } })).toMatchObject([
      { kind: 'change-store', nextState: { rule: { term: 8, primary: 'n2', cohort: ['n3', 'n4'], acks: 1 } } },
    ]);
  });

  it("allows a switchover to a replica in the primary's zone", () => {
    const intent = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 7, atMs: 0 } as const;
    const local = { routersDrained: true };
    const server = namesOf(['n3']);
    expect(asPrimary({ rule: CROSS_ZONE_RULE, intent }, server, local)).toMatchObject([{ kind: 'shutdown' }]);
    const state = { rule: { ...DEFAULT_RULE, cohort: ['n2'] }, intent: { ...intent, to: 'n3' } };
    expect(asPrimary(state, namesOf(['n2']), local)).toMatchObject([
      { kind: 'change-store', nextState: { intent: null } },
    ]);
  });

  it("lets a replica in the primary's zone keep streaming", () => {
    expect(
      actions({ self: 'n2', state: { rule: CROSS_ZONE_RULE }, reports: healthyReports({ n2: streaming('n2') }) }),
    ).toEqual([]);
  });
});
