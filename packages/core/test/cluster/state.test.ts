import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  type ClusterState,
  MAX_TERM_RECORDS,
  parseJsonWithLsns,
  stringifyWithLsns,
  type TermRecord,
} from '../../src/cluster/index.ts';
import { parseClusterState } from '../../src/schemas/index.ts';
import { buildState, DEFAULT_RULE, memberSpec } from '../failover/view-builder.ts';

const record: TermRecord = {
  term: 7,
  primary: 'n1',
  timeline: 4,
  trigger: 'primary-lost',
  reason: 'n2 was lost.',
  detectMs: 1500,
  raisedAtMs: 1,
  electedAtMs: 2,
  promotedAtMs: 3,
  establishedAtMs: null,
  lostBytes: 0,
};

const full: ClusterState = buildState({
  rule: { ...DEFAULT_RULE, established: false, before: [{ term: 6, primary: 'n2', cohort: ['n1'], acks: 1 }] },
  intent: { kind: 'failover', id: 'x', to: 'n2', acceptDataLoss: true, fromTerm: 7, atMs: 1 },
  paused: { atMs: 5 },
  history: [record],
});

describe('state encoding', () => {
  test('round-trips a state', () => {
    expect(parseClusterState(parseJsonWithLsns(stringifyWithLsns(full)))).toEqual(full);
  });

  test('round-trips any plain data, including LSNs and strings that look like them', async () => {
    const text = fc.oneof(
      fc.string(),
      fc.constantFrom('lsn:', 'lsn:0/0', 'lsn:zz', 'text:', 'text:lsn:0/0', 'text:text:'),
    );
    const leaf = fc.oneof(
      text,
      fc.bigInt({ min: 0n, max: 2n ** 64n - 1n }),
      fc.integer(),
      fc.boolean(),
      fc.constant(null),
    );
    const value = fc.letrec<{ any: unknown }>(tie => ({
      any: fc.oneof(
        { maxDepth: 3 },
        leaf,
        fc.array(tie('any')),
        fc.dictionary(fc.stringMatching(/^[a-z]{1,5}$/), tie('any')),
      ),
    })).any;
    await fc.assert(
      fc.property(value, v => {
        expect(parseJsonWithLsns(stringifyWithLsns({ v }))).toEqual({ v });
      }),
      { seed: 4 },
    );
  });
});

describe('parseClusterState', () => {
  const refuses = (change: object): void => {
    expect(() => parseClusterState({ ...full, ...change })).toThrow();
  };

  test('returns a well-formed state unchanged', () => {
    expect(parseClusterState(full)).toEqual(full);
    expect(parseClusterState(buildState({ rule: null, proposal: null, systemId: null }))).toBeDefined();
  });

  test('fills in defaults for a state from an older release', () => {
    const { applyDelayMs: _delay, follows: _follows, ...older } = memberSpec('n2');
    const members = { ...full.members, n2: older };
    const { acksFrom: _acksFrom, ...durability } = full.durability;
    expect(parseClusterState({ ...full, members, durability })).toEqual(full);
  });

  test('preserves unknown keys from a newer release at every level', () => {
    const later = {
      ...full,
      quota: { bytes: 5n, of: ['n1'] },
      proposal: { ...full.proposal!, trigger: 'primary-too-hot', by: 'n1', degrees: 90 },
      rule: { ...full.rule!, witness: 'n3', before: full.rule!.before.map(rule => ({ ...rule, witness: null })) },
      members: { ...full.members, n2: { ...memberSpec('n2'), colour: 'blue' } },
      intent: { kind: 'rebalance', id: 'x', fromTerm: 7, atMs: 0, share: 0.5 },
      durability: { ...full.durability, patience: 'long' },
      history: full.history.map(each => ({ ...each, trigger: 'primary-too-hot', degrees: 90 })),
    };
    expect(parseClusterState(later)).toEqual(later);
    expect(parseClusterState(parseJsonWithLsns(stringifyWithLsns(later)))).toEqual(later);
  });

  test.each(Object.keys(full))('rejects a state without %s', key => {
    const { [key as keyof ClusterState]: _left, ...rest } = full;
    expect(() => parseClusterState(rest)).toThrow();
  });

  test.each([null, undefined, 7, 'text', [], {}])('rejects %j', value => {
    expect(() => parseClusterState(value)).toThrow();
  });

  test.each<[string, object]>([
    ['another schema', { schema: 2 }],
    ['no name', { name: '' }],
    ['a non-numeric system identifier', { systemId: '12x' }],
    ['a rule of term 0', { rule: { ...DEFAULT_RULE, term: 0 } }],
    ['a rule with a fractional number of acknowledgements', { rule: { ...DEFAULT_RULE, acks: 0.5 } }],
    ['a rule with a negative number of acknowledgements', { rule: { ...DEFAULT_RULE, acks: -1 } }],
    ['a rule with an invalid member name', { rule: { ...DEFAULT_RULE, primary: 'N1' } }],
    ['a rule that counts its own primary', { rule: { ...DEFAULT_RULE, cohort: ['n1', 'n2'] } }],
    ['a rule that requires more acknowledgements than its cohort has members', { rule: { ...DEFAULT_RULE, acks: 3 } }],
    [
      'an older rule that requires more acknowledgements than its cohort has members',
      { rule: { ...DEFAULT_RULE, before: [{ term: 6, primary: 'n2', cohort: [], acks: 1 }] } },
    ],
    ['a proposal with an invalid trigger', { proposal: { term: 8, by: 'n1', trigger: '', atMs: 0, noticedMs: 0 } }],
    ['a member stored under the name of another', { members: { n1: memberSpec('n2') } }],
    ['a member on port 0', { members: { n1: memberSpec('n1', { port: 0 }) } }],
    ['a member with an unknown lifecycle', { members: { n1: { ...memberSpec('n1'), lifecycle: 'gone' } } }],
    ['an intent of an unknown kind', { intent: { kind: 'restart', id: 'x', to: null, fromTerm: 1, atMs: 0 } }],
    ['an unknown durability', { durability: { ...full.durability, mode: 'hope' } }],
    ['a history that is too long', { history: Array.from({ length: MAX_TERM_RECORDS + 1 }, () => record) }],
  ])('rejects %s', (_what, change) => {
    refuses(change);
  });

  test('rejects truncated JSON', () => {
    const text = stringifyWithLsns(full);
    for (let end = 0; end < text.length; end += 7)
      expect(() => parseClusterState(parseJsonWithLsns(text.slice(0, end)))).toThrow();
  });
});
