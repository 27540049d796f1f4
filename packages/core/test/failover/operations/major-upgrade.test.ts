// The order of a major upgrade's steps, the decision after an interruption, and the cluster state afterwards.

import { expect, it } from 'vitest';
import { hasElectionQuorum } from '../../../src/cluster/index.ts';
import {
  buildRolledBackState,
  buildUpgradedState,
  decideUpgradeRecovery,
  findUpgradeStateBlocker,
  listUpgradeBlockers,
  UPGRADE_STEPS,
} from '../../../src/failover/index.ts';
import { buildTopology } from '../../../src/routing/index.ts';
import { buildState, healthyReports } from '../view-builder.ts';

const DATA = { member: 'n1', major: 18, systemId: '99', timeline: 9, atMs: 5 };

it('goes back after an interruption before the swap, and forward from then on', () => {
  const steps = [...UPGRADE_STEPS, 'confirm', 'roll-back'] as const;
  expect(steps.map(step => [step, decideUpgradeRecovery(step)])).toEqual([
    ['check', 'discard'],
    ['hold', 'discard'],
    ['stop', 'stop-servers-and-discard'],
    ['convert', 'stop-servers-and-discard'],
    ['swap', 'swap'],
    ['analyze', 'none'],
    ['await-confirmation', 'none'],
    ['confirm', 'discard'],
    ['roll-back', 'roll-back'],
  ]);
});

it.each([
  [{}, 'n1', null],
  [{}, 'n2', 'primary has changed'],
  [{ proposal: { term: 8, by: 'n2', trigger: 'operator', atMs: 0, noticedMs: 0 } }, 'n1', 'primary has changed'],
  [{ paused: { atMs: 0 } }, 'n1', 'paused'],
  [{ restarting: {} }, 'n1', 'another operation'],
] as const)('judges the state %j for %s', (change, member, blocker) => {
  expect(findUpgradeStateBlocker(buildState(change), member)).toEqual(blocker && expect.stringContaining(blocker));
});

const NO_FACTS = {
  logicalSlots: [],
  subscriptions: [],
  tablespaces: [],
  mountPoints: [],
};

it.each(Object.keys(NO_FACTS))('refuses %s by name', key => {
  expect(listUpgradeBlockers({ ...NO_FACTS, [key]: ['a', 'b'] })).toEqual([expect.stringMatching(/: a, b$/)]);
});

it('offers routers no server while the data is converted', () => {
  const reports = new Map(healthyReports().map(report => [report.id, report]));
  const topology = buildTopology(buildState({ upgradingTo: 18 }), reports, null);
  expect(topology).toMatchObject({ primary: { kind: 'absent' }, replicas: [] });
});

it('begins a term that the empty replicas cannot take over, and keeps unknown fields', () => {
  const before = { ...buildState({ upgradingTo: 18, archive: { id: 'a', to: '/a' } }), future: 1 };
  const after = buildUpgradedState(before, DATA);
  expect(after).toMatchObject({ future: 1, systemId: '99', rule: { term: 8, timeline: 9, acks: 0 } });
  expect([after.upgradingTo, after.archive?.systemSinceMs]).toEqual([undefined, 5]);
  expect(hasElectionQuorum(after.rule!, new Set(['n2', 'n3']))).toBe(false);
  expect(buildRolledBackState(before, after, 6)).toEqual({
    ...before,
    upgradingTo: undefined,
    archive: { id: 'a', to: '/a', systemSinceMs: 6 },
  });
});

it('keeps the synchronous standbys if writes must not continue alone', () => {
  const state = buildState({ durability: { ...buildState().durability, whenAlone: 'block' } });
  expect(buildUpgradedState(state, DATA).rule).toMatchObject({ cohort: ['n2', 'n3'], acks: 1 });
});
