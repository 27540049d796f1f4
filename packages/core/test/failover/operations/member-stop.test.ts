import { expect, it } from 'vitest';
import type { ClusterState } from '../../../src/cluster/index.ts';
import { nextMemberStopStep } from '../../../src/failover/index.ts';
import { buildState, DEFAULT_RULE, healthyReports, memberSpec } from '../view-builder.ts';

const ELECTION = {
  proposal: { term: DEFAULT_RULE.term + 1, by: 'n1', trigger: 'switchover', atMs: 0, noticedMs: 0 },
} as const;

it.each<[string, string, string, string, Partial<ClusterState>, string]>([
  ['a primary', 'n1', 'n1', '', {}, 'switchover'],
  ['a primary whose replicas stop too', 'n1', 'n1 n2 n3', '', {}, 'stop'],
  ['a primary whose replicas are silent', 'n1', 'n1', 'n2 n3', {}, 'stop'],
  ['a primary during an election with silent replicas', 'n1', 'n1', 'n2 n3', ELECTION, 'wait'],
  ['a primary that accepts no writes yet', 'n1', 'n1', '', { rule: { ...DEFAULT_RULE, established: false } }, 'wait'],
  ['a paused primary', 'n1', 'n1', '', { paused: { atMs: 0 } }, 'stop'],
  ['a synchronous standby', 'n2', 'n2', '', {}, 'wait'],
  ['a dropped standby', 'n2', 'n2', '', { rule: { ...DEFAULT_RULE, cohort: ['n3'] } }, 'stop'],
  ['the last standby', 'n2', 'n2 n3', '', {}, 'stop'],
  ['a standby whose primary is silent', 'n2', 'n2', 'n1', {}, 'stop'],
  ['a standby during an election', 'n2', 'n2', 'n1', ELECTION, 'wait'],
])('the next step of %s', (_, id, stopping, silent, change, expected) => {
  const specs = ['n1', 'n2', 'n3'].map(each =>
    memberSpec(each, stopping.includes(each) ? { withoutReads: 'stopping' } : {}),
  );
  const state = buildState({ members: Object.fromEntries(specs.map(spec => [spec.id, spec])), ...change });
  const reports = healthyReports().filter(report => !silent.includes(report.id));
  expect(nextMemberStopStep(state, new Map(reports.map(report => [report.id, report])), id)).toBe(expected);
});
