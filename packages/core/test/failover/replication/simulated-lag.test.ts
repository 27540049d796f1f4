import { expect, test } from 'vitest';
import type { ClusterState } from '../../../src/cluster/index.ts';
import { getAppliedLagMs, getSimulatedLagMs, withSimulatedLag } from '../../../src/failover/index.ts';

const idle = {
  members: { n1: { id: 'n1' }, n2: { id: 'n2' }, n3: { id: 'n3' } },
  rule: { term: 4 },
  proposal: { term: 4 },
  intent: null,
} as unknown as ClusterState;
const lagging = withSimulatedLag(idle, ['n2'], 250);

test.each([
  ['a streaming replica applies it', {}, true, 250, 250],
  ['a replica that does not stream suspends it', {}, false, 250, 0],
  ['a requested switchover suspends it', { intent: { kind: 'switchover' } }, true, 250, 0],
  ['an election ends it', { proposal: { term: 5 } }, true, 0, 0],
  ['it does not return in the next term', { rule: { term: 5 }, proposal: null }, true, 0, 0],
])('simulated lag: %s', (_, change, isStreaming, setMs, appliedMs) => {
  const state = { ...lagging, ...change } as ClusterState;
  expect([getSimulatedLagMs(state, 'n2'), getAppliedLagMs(state, 'n2', isStreaming)]).toEqual([setMs, appliedMs]);
});

test('only the named members lag, and 0 leaves no trace', () => {
  expect(getSimulatedLagMs(lagging, 'n3')).toBe(0);
  expect(withSimulatedLag(lagging, ['n2', 'n3'], 0)).toStrictEqual(idle);
  expect(withSimulatedLag(idle, ['n2'], 0)).toBe(idle);
});
