import { describe, expect, test } from 'vitest';
import {
  type ClusterState,
  deriveStateChangeEvents,
  describePrimaryTenure,
  type EventKind,
  findLastPrimaryChange,
  formatCommitQuorum,
  getEventLabel,
  summarizeEvents,
  type TermRecord,
  type UnsavedEvent,
} from '../../src/cluster/index.ts';
import { fillPlaceholders, findAlarm, formatAlarm, listAlarms } from '../../src/failover/index.ts';
import { buildState, DEFAULT_RULE } from '../failover/view-builder.ts';

function record(term: number, primary: string, change: Partial<TermRecord>): TermRecord {
  const times = { detectMs: 0, raisedAtMs: term, electedAtMs: term, promotedAtMs: term, establishedAtMs: term };
  return { term, primary, timeline: term, trigger: 'primary-exited', reason: '', lostBytes: 0, ...times, ...change };
}

const FIRST = record(1, 'n1', { trigger: 'bootstrap', cause: 'the cluster was created' });
const CRASH = { cause: 'n1 crashed', isLossless: true };

describe('since when, and why, a server is the primary', () => {
  test.each<[string, Partial<ClusterState>, string]>([
    ['a new cluster', { history: [FIRST] }, 'n1 has been the primary since T1, when the cluster was created.'],
    [
      'a failover',
      { history: [FIRST, record(2, 'n2', CRASH)] },
      'n2 has been the primary since T2, after a failover from n1, because n1 crashed.',
    ],
    [
      'a failover that needed a second election',
      {
        history: [
          FIRST,
          record(2, 'n2', { ...CRASH, establishedAtMs: null }),
          record(3, 'n3', { trigger: 'election-stalled', cause: 'it stalled', isLossless: true }),
        ],
      },
      'n3 has been the primary since T3, after a failover from n1, because n1 crashed.',
    ],
    [
      'a failover that may have lost commits',
      { history: [FIRST, record(2, 'n2', { ...CRASH, isLossless: false })] },
      'n2 has been the primary since T2, after a failover from n1, because n1 crashed. Some commits may have been lost.',
    ],
    [
      'a failover that an older version recorded',
      { history: [FIRST, record(2, 'n2', {})] },
      'n2 has been the primary since T2, after a failover from n1.',
    ],
    [
      'a switchover',
      { history: [FIRST, record(2, 'n3', { trigger: 'switchover' })] },
      'n3 has been the primary since T2, after a switchover from n1 that an operator requested.',
    ],
    [
      'a restore',
      { restoredTimeline: 2, history: [FIRST, record(2, 'n1', { trigger: 'operator', cause: 'it was restored' })] },
      'n1 has been the primary since T2, when it was restored.',
    ],
  ])('%s', (_name, state, expected) => {
    const change = findLastPrimaryChange(buildState(state))!;
    expect(describePrimaryTenure({ ...change, restartedAtMs: null }, atMs => `T${atMs}`)).toBe(expected);
  });
});

describe('the events of a change of state', () => {
  const linesOf = (before: Partial<ClusterState>, after: Partial<ClusterState>): readonly string[] =>
    summarizeEvents(
      deriveStateChangeEvents(buildState(before), buildState(after), { by: 'n2', atMs: 0, reason: 'R', inputs: {} }),
    ).map(({ event }) => `${getEventLabel(event)}: ${event.message}`);

  test.each([
    [true, 'No acknowledged commit was lost. That does not cover sessions that had lowered synchronous_commit.'],
    [false, 'The last commits of the old primary may have been lost.'],
  ])('claim that a failover lost nothing only if the election proved it: %s', (isLossless, sentence) => {
    const history = [record(6, 'n2', {}), record(7, 'n1', { isLossless })];
    expect(linesOf({ history, rule: { ...DEFAULT_RULE, established: false } }, { history })).toEqual([
      expect.stringContaining(
        `failover-complete: The failover is complete: n1 is the new primary in place of n2, and accepts writes. ${sentence}`,
      ),
    ]);
  });

  test('say what the loss of the last synchronous standby means', () => {
    expect(linesOf({}, { rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } })).toEqual([
      'sync-standbys: R',
      expect.stringMatching(/^protection-lost: The primary n1 has no synchronous standby.* lost if n1 is lost/),
    ]);
  });
});

test.each([
  [[], 0, 'no replica'],
  [['n2'], 1, 'n2'],
  [['n2', 'n3'], 1, 'n2 or n3'],
  [['n2', 'n3'], 2, 'n2 and n3'],
  [['n2', 'n3', 'n4'], 2, 'any 2 of n2, n3, n4'],
])('a commit on %j with %i acknowledgements waits for %s', (cohort, acks, text) => {
  expect(formatCommitQuorum({ cohort, acks })).toBe(text);
});

test.each([
  ['hides internal steps', 'promised n1 a, server-exited n1 b, primary-elected n2 c', 'b'],
  ['counts a failure that repeats', 'start-failed n1 a, start-failed n1 a, start-failed n1 a', 'a*3'],
  ['counts alternating failures', 'clone-started n1 a, clone-failed n1 b, clone-started n1 a', 'a*2 b'],
  ['counts across news of other members', 'start-failed n1 a, server-started n2 b, start-failed n1 a', 'a*2 b'],
  ['shows a new cause', 'start-failed n1 a, start-failed n1 b', 'a b'],
  ['shows a failure that follows a success', 'start-failed n1 a, server-started n1 b, start-failed n1 a', 'a b a'],
  ['shows an alarm that returns', 'alarm n1 a, alarm-cleared n1 b, alarm n1 a', 'a b a'],
  ['shows every crash', 'server-exited n1 a, server-exited n1 a', 'a a'],
])('the list of events %s', (_name, sequence, expected) => {
  const events = sequence.split(', ').map((text, atMs): UnsavedEvent => {
    const [kind, member, message] = text.split(' ') as [EventKind, string, string];
    return { kind, member, message, atMs, term: null, inputs: {} };
  });
  const lines = summarizeEvents(events).map(({ event, count }) => event.message + (count > 1 ? `*${count}` : ''));
  expect(lines.join(' ')).toBe(expected);
});

test.each(['later', 'disk-fills'])('the alarm %s of another version is named with its cause', code => {
  expect(formatAlarm(findAlarm(code), { member: 'n2', why: 'x' })).toBe(
    `A newer Understudy on n2 reports the alarm ${code}. Cause: x.`,
  );
});

describe.each(listAlarms())('the alarm %s', (_code, alarm) => {
  test('gives the problem, its cause, the effect on writes and reads, and a remedy', () => {
    expect(formatAlarm(alarm, { member: 'n2', why: 'FATAL: {x}' })).toMatch(
      /^.+\. Cause: FATAL: \{x\}\. .+ What to do: /,
    );
    expect(alarm.effect).toMatch(/writes?|commits/i);
    expect(alarm.effect).toMatch(/reads?/i);
  });

  test('is complete without details, and ends with a sentence', () => {
    expect(formatAlarm(alarm, {})).not.toMatch(/undefined|[{}]/);
    expect(fillPlaceholders(alarm.cleared, { member: 'n2' })).toMatch(/^(n2|[A-Z]\w*) [^{}]*\.$/);
  });
});
