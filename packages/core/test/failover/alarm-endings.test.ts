import { expect, test } from 'vitest';
import {
  type ClusterState,
  describeDivergedCommits,
  type MemberReport,
  type TermRecord,
} from '../../src/cluster/index.ts';
import { AGENT_ALARMS, type AgentAlarmCode, findAlarmEnding, formatAlarmEnding } from '../../src/failover/index.ts';
import { buildView, DEFAULT_RULE, healthyReports, NOW_MS } from './view-builder.ts';

function record(timeline: number, primary: string, isLossless: boolean): TermRecord {
  const times = { detectMs: 0, raisedAtMs: 0, electedAtMs: 0, promotedAtMs: 0, establishedAtMs: 0 };
  return { term: timeline, timeline, primary, trigger: 'primary-lost', reason: '', isLossless, lostBytes: 0, ...times };
}

function endingOf(code: AgentAlarmCode, state: Partial<ClusterState>, n1: Partial<MemberReport>): string {
  const reports = healthyReports().map(report => (report.id === 'n1' ? { ...report, ...n1 } : report));
  const ending = findAlarmEnding(code, { rule: DEFAULT_RULE }, buildView({ self: 'n1', reports, state }), NOW_MS);
  return ending === null ? 'open' : formatAlarmEnding(AGENT_ALARMS[code], { member: 'n1', primary: 'n1' }, ending);
}

const term = DEFAULT_RULE.term + 1;
const failedOver = (isLossless: boolean, established = true): Partial<ClusterState> => ({
  rule: { ...DEFAULT_RULE, term, primary: 'n2', established },
  history: [record(1, 'n1', true), record(2, 'n2', isLossless)],
});
const proposal = { term, by: 'n1', trigger: 'primary-failing', atMs: 0, noticedMs: 0 } as const;
const FULL = { diskFullForMs: 1 };

test.each<[string, AgentAlarmCode, Partial<ClusterState>, Partial<MemberReport>, RegExp]>([
  ['the disk has space', 'primary-disk-full', {}, {}, /free space again, and n1 is still the primary/],
  ['the disk is still full', 'primary-disk-full', {}, FULL, /^open$/],
  ['a failover runs', 'primary-disk-full', { proposal }, {}, /^open$/],
  ['the new primary accepts no writes yet', 'primary-disk-full', failedOver(true, false), FULL, /^open$/],
  ['a failover is complete', 'primary-disk-full', failedOver(true), FULL, /No acknowledged .* may still need repair/],
  ['a failover was forced', 'needs-accept-data-loss', failedOver(false), {}, /n2 is the new .* may have been lost/],
  ['the server is down', 'replica-failing', failedOver(true), { server: { kind: 'absent' } }, /^open$/],
])('the end of an alarm when %s', (_name, code, state, n1, expected) => {
  expect(endingOf(code, state, n1)).toMatch(expected);
});

test.each([
  [1, /may include/],
  [2, /may include/],
  [3, /^No client/],
  [4, /may include/],
])('diverged WAL of timeline %i is harmless only if all later failovers are known to be lossless', (timeline, text) => {
  const history = [record(2, 'n1', true), record(3, 'n2', false), record(4, 'n3', true)];
  expect(describeDivergedCommits({ history }, timeline)).toMatch(text);
});
