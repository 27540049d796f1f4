import { expect, test } from 'vitest';
import {
  type ClusterState,
  deriveStateChangeEvents,
  type EventKind,
  type TermProposal,
  type TermRecord,
} from '../../src/cluster/index.ts';
import { buildState, DEFAULT_RULE, memberSpec } from '../failover/view-builder.ts';

const CAUSE = { by: 'n2', atMs: 42, reason: 'Because.', inputs: { seen: 1 } };
const PROPOSAL: TermProposal = { term: 8, by: 'n2', trigger: 'primary-exited', atMs: 1, noticedMs: 30 };
const SWITCHOVER = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 7, atMs: 0 } as const;
const FAILOVER = { kind: 'failover', id: 'f', to: null, acceptDataLoss: false, fromTerm: 7, atMs: 0 } as const;
const NEXT = {
  ...DEFAULT_RULE,
  term: 8,
  primary: 'n2',
  cohort: ['n3'],
  timeline: 5,
  established: false,
  before: [DEFAULT_RULE],
};

const record = (term: number, lostBytes: number): TermRecord => ({
  term,
  primary: 'n2',
  timeline: 5,
  trigger: 'primary-lost',
  reason: '',
  detectMs: null,
  raisedAtMs: 0,
  electedAtMs: 0,
  promotedAtMs: null,
  establishedAtMs: null,
  lostBytes,
});

const kinds = (before: ClusterState, after: ClusterState): readonly EventKind[] =>
  deriveStateChangeEvents(before, after, CAUSE).map(({ kind }) => kind);

const base = buildState();
const withoutRule = buildState({ rule: null, proposal: null });
const { n3: _n3, ...withoutN3 } = base.members;

test.each<[string, ClusterState, ClusterState, readonly EventKind[]]>([
  ['nothing', base, buildState(), []],
  ['a higher term', base, buildState({ proposal: PROPOSAL }), ['term-raised']],
  ['a proposal is removed', base, buildState({ proposal: null }), []],
  ['the first rule', withoutRule, base, ['term-raised', 'cluster-created']],
  ['a new rule', base, buildState({ rule: NEXT }), ['primary-elected']],
  [
    'a new rule, established at once',
    base,
    buildState({ rule: { ...NEXT, established: true } }),
    ['primary-elected', 'primary-established'],
  ],
  [
    'the rule is established',
    buildState({ rule: NEXT }),
    buildState({ rule: { ...NEXT, established: true, before: [] } }),
    ['primary-established'],
  ],
  ['another cohort', base, buildState({ rule: { ...DEFAULT_RULE, cohort: ['n2'] } }), ['cohort-changed']],
  ['more acknowledgements', base, buildState({ rule: { ...DEFAULT_RULE, acks: 2 } }), ['cohort-changed']],
  [
    'no standby acknowledges',
    base,
    buildState({ rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } }),
    ['cohort-changed', 'protection-lost'],
  ],
  [
    'a standby acknowledges again',
    buildState({ rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } }),
    base,
    ['cohort-changed', 'protection-regained'],
  ],
  [
    'a new rule without protection',
    base,
    buildState({ rule: { ...NEXT, cohort: [], acks: 0 } }),
    ['primary-elected', 'protection-lost'],
  ],
  ['a switchover is requested', base, buildState({ intent: SWITCHOVER }), ['switchover-requested']],
  ['a failover is requested', base, buildState({ intent: FAILOVER }), ['failover-requested']],
  ['an intent is refused', buildState({ intent: SWITCHOVER }), base, ['intent-refused']],
  [
    'an intent is completed',
    buildState({ intent: SWITCHOVER }),
    buildState({ rule: NEXT }),
    ['primary-elected', 'intent-done'],
  ],
  [
    'one intent replaces another',
    buildState({ intent: SWITCHOVER }),
    buildState({ intent: FAILOVER }),
    ['failover-requested', 'intent-refused'],
  ],
  ['a pause', base, buildState({ paused: { atMs: 1 } }), ['paused']],
  ['the end of a pause', buildState({ paused: { atMs: 1 } }), base, ['resumed']],
  ['a longer pause', buildState({ paused: { atMs: 1 } }), buildState({ paused: { atMs: 2 } }), []],
  ['a member is added', buildState({ members: withoutN3 }), base, ['member-joined']],
  ['a member is removed', base, buildState({ members: withoutN3 }), ['member-left']],
  [
    'a member is marked as leaving',
    base,
    buildState({ members: { ...base.members, n3: memberSpec('n3', { lifecycle: 'leaving' }) } }),
    [],
  ],
  [
    'a term that lost data',
    base,
    buildState({ rule: NEXT, history: [record(8, 100)] }),
    ['primary-elected', 'data-lost'],
  ],
  ['a term that lost nothing', base, buildState({ rule: NEXT, history: [record(8, 0)] }), ['primary-elected']],
  [
    'a phase of an old loss',
    buildState({ history: [record(7, 100)] }),
    buildState({ history: [{ ...record(7, 100), promotedAtMs: 1 }] }),
    [],
  ],
])('%s', (_what, before, after, expected) => {
  expect(kinds(before, after)).toEqual(expected);
});

test('an event records the member, time, reason and inputs', () => {
  expect(deriveStateChangeEvents(base, buildState({ proposal: PROPOSAL }), CAUSE)).toEqual([
    {
      atMs: 42,
      kind: 'term-raised',
      member: 'n2',
      term: 8,
      message: 'Because.',
      inputs: { seen: 1, trigger: 'primary-exited', noticedMs: 30 },
    },
  ]);
  expect(
    deriveStateChangeEvents(base, buildState({ rule: NEXT, history: [record(8, 100)] }), CAUSE).at(-1),
  ).toMatchObject({
    kind: 'data-lost',
    member: 'n2',
    term: 8,
    inputs: { lostBytes: 100 },
  });
  expect(deriveStateChangeEvents(buildState({ intent: SWITCHOVER }), base, CAUSE)).toMatchObject([
    { inputs: { intent: 'w' } },
  ]);
});

test('a restart intent counts as done only if the member that clears it reports the restart', () => {
  const withRestartIntent = buildState({
    intent: { kind: 'restart', id: 'r', member: 'n2', startedAtMs: 5, fromTerm: 7, atMs: 0 },
  });
  const completionEvents = (inputs: Readonly<Record<string, boolean>>): readonly EventKind[] =>
    deriveStateChangeEvents(withRestartIntent, base, { ...CAUSE, inputs }).map(({ kind }) => kind);
  expect(deriveStateChangeEvents(base, withRestartIntent, CAUSE)).toMatchObject([
    { kind: 'restart-requested', member: 'n2', inputs: { intent: 'r' } },
  ]);
  expect(completionEvents({ restarted: true })).toEqual(['intent-done']);
  expect(completionEvents({ restarted: false })).toEqual(['intent-refused']);
  expect(kinds(withRestartIntent, buildState({ rule: NEXT }))).toEqual(['primary-elected', 'intent-refused']);
});
