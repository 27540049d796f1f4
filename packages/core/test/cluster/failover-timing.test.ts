import { expect, test } from 'vitest';
import {
  appendFailoverTiming,
  computeFailoverTiming,
  deriveStateChangeEvents,
  type TermRecord,
} from '../../src/cluster/index.ts';
import { buildState, DEFAULT_RULE } from '../failover/view-builder.ts';

const RECORD: TermRecord = {
  term: DEFAULT_RULE.term,
  primary: 'n1',
  timeline: 2,
  trigger: 'primary-lost',
  reason: '',
  detectMs: 12,
  raisedAtMs: 2000,
  electedAtMs: 2050,
  promotedAtMs: 2150,
  establishedAtMs: 2180,
  lostBytes: 0,
};
const SENTENCE = 'Duration: 192 ms (detection 12 ms, election 50 ms, promotion 100 ms, catch-up 30 ms).';

test.each<[string, Partial<TermRecord>, number, string, number | null]>([
  ['a failover', {}, 1988, 'detection 12, election 50, promotion 100, catch-up 30', 192],
  ['a switchover', { trigger: 'switchover' }, 1988, 'shutdown 12, election 50, promotion 100, catch-up 30', 192],
  ['a term without an election', { detectMs: null }, 2000, '', null],
  ['a promotion in progress', { promotedAtMs: null, establishedAtMs: null }, 1988, 'detection 12, election 50', null],
  ['a clock that is behind', { electedAtMs: 1900 }, 1988, 'detection 12, election 0, promotion 150, catch-up 30', 192],
  ['a clock that is ahead', { electedAtMs: 2160 }, 1988, 'detection 12, election 160, promotion 0, catch-up 20', 192],
  [
    'a clock that is set back before the election',
    { electedAtMs: 50, promotedAtMs: 150, establishedAtMs: 180 },
    1988,
    '',
    null,
  ],
  ['a clock that is set back after the promotion', { establishedAtMs: 2100 }, 1988, '', null],
  [
    'fractions of a millisecond',
    { electedAtMs: 2050.4, promotedAtMs: 2150.8, establishedAtMs: 2181.2 },
    1988,
    'detection 12, election 50, promotion 101, catch-up 30',
    193,
  ],
])('the timing of %s', (_name, change, startedAtMs, phases, totalMs) => {
  const timing = computeFailoverTiming({ ...RECORD, ...change });
  expect({ ...timing, phases: timing.phases.map(({ name, ms }) => `${name} ${ms}`).join(', ') }).toEqual({
    startedAtMs,
    phases,
    totalMs,
  });
});

test.each<[string, Partial<TermRecord>, string]>([
  ['a complete failover', {}, `Done. ${SENTENCE}`],
  ['an incomplete one', { establishedAtMs: null }, 'Done.'],
  ['a jump of the clock', { detectMs: 0, electedAtMs: 50, promotedAtMs: 150, establishedAtMs: 180 }, 'Done.'],
  ['the first primary', { trigger: 'bootstrap', detectMs: null }, 'Done.'],
  ['another term', { term: 1 }, 'Done.'],
])('the message after %s', (_name, change, expected) => {
  expect(appendFailoverTiming('Done.', [{ ...RECORD, ...change }], RECORD.term)).toBe(expected);
});

test('the event that ends a failover has its timing', () => {
  const before = buildState({ rule: { ...DEFAULT_RULE, established: false } });
  const cause = { by: 'n1', atMs: 2180, reason: 'Done.', inputs: {} };
  const events = deriveStateChangeEvents(before, buildState({ history: [RECORD] }), cause);
  expect(events.find(({ kind }) => kind === 'primary-established')?.message).toContain(SENTENCE);
});
