import { expect, test } from 'vitest';
import type { ClusterState, MemberReport, QuorumRule } from '../../../src/cluster/index.ts';
import { computeQuorumFloor, findQuorumReadObstacle } from '../../../src/failover/index.ts';
import { buildState, DEFAULT_RULE, primary, replica, report } from '../view-builder.ts';

const STARTED_AT_MS = 5000;

interface Case {
  readonly state?: Partial<ClusterState>;
  readonly rule?: Partial<QuorumRule>;
  /** Changes of the healthy reports. Null removes a report. */
  readonly reports?: Readonly<Record<string, Partial<MemberReport> | null>>;
  readonly answers?: Readonly<Record<string, bigint>>;
}

function decide({ state: change, rule, reports = {}, answers = { n2: 900n, n3: 1000n } }: Case) {
  const state = buildState({ rule: { ...DEFAULT_RULE, ...rule }, ...change });
  const getReport = (id: string): MemberReport | null =>
    reports[id] === null
      ? null
      : report(id, id === 'n1' ? primary() : replica(), { startedAtMs: STARTED_AT_MS, ...reports[id] });
  const given = Object.entries(answers).map(([id, lsn]) => ({ id, lsn, startedAtMs: STARTED_AT_MS }));
  return { obstacle: findQuorumReadObstacle(state, getReport), floor: computeQuorumFloor(state, getReport, given) };
}

const THREE = ['n2', 'n3', 'n4'];

test.each<[string, Case, bigint | null]>([
  ['both standbys, the second ahead', {}, 1000n],
  ['both standbys, the first ahead', { answers: { n2: 1100n, n3: 1000n } }, 1100n],
  ['no answer', { answers: {} }, null],
  ['one of two standbys', { answers: { n2: 900n } }, null],
  ['one standby and a replica outside the cohort', { answers: { n2: 900n, n4: 1000n } }, null],
  ['the only standby', { rule: { cohort: ['n2'] }, answers: { n2: 900n } }, 900n],
  ['one of two standbys that both acknowledge', { rule: { acks: 2 }, answers: { n2: 900n } }, 900n],
  ['two of three standbys, of which one acknowledges', { rule: { cohort: THREE } }, null],
  ['two of three standbys, of which two acknowledge', { rule: { cohort: THREE, acks: 2 } }, 1000n],
  ['a primary without a report', { reports: { n1: null } }, 1000n],
  ['a standby without a report', { reports: { n3: null } }, null],
  ['a standby that has restarted since its report', { reports: { n3: { startedAtMs: 4000 } } }, null],
  ["a standby with another cluster's data", { reports: { n3: { systemId: '43' } } }, null],
  ['a standby on an older timeline', { reports: { n3: { server: replica({ timeline: 2 }) } } }, null],
  ['a standby on a newer timeline', { reports: { n3: { server: replica({ timeline: 5 }) } } }, null],
  ['a standby that is reported as a primary', { reports: { n3: { server: primary() } } }, null],
  [
    'a quorum, beside a longer WAL that has diverged',
    { rule: { acks: 2 }, reports: { n3: { server: replica({ timeline: 2 }) } } },
    900n,
  ],
])('the floor with %s', (_, given, lsn) => {
  expect(decide(given)).toEqual({ obstacle: null, floor: lsn === null ? null : { timeline: 4, lsn } });
});

const PROMOTION = { term: 7, timeline: 3, lsn: '0/400', standbys: ['n2'] };
const ELECTED = { established: false, cohort: ['n2'], promotion: PROMOTION };
const ON_OLD_TIMELINE = { n2: { server: replica({ timeline: 3 }) } };

test.each<[string, Case, object | null]>([
  ['a standby that lacks older commits', { answers: { n2: 900n } }, { timeline: 3, lsn: 1024n }],
  ['a standby that has commits of the new term', { answers: { n2: 2000n } }, { timeline: 4, lsn: 2000n }],
  ['no answer', { answers: {} }, null],
  ['a standby that may have diverged', { rule: { ...ELECTED, promotion: { ...PROMOTION, standbys: [] } } }, null],
  ['the promotion point of another term', { rule: { ...ELECTED, promotion: { ...PROMOTION, term: 6 } } }, null],
])('G20: the floor during a promotion, with %s', (_, given, floor) => {
  expect(decide({ rule: ELECTED, reports: ON_OLD_TIMELINE, ...given }).floor).toEqual(floor);
});

const SOURCE = { hosts: [{ host: 'elsewhere', port: 5432 }], user: null, tls: null };

test.each<[string, Case, string]>([
  ['a standby cluster', { state: { standby: { source: SOURCE, sinceMs: 0 } } }, 'standby cluster'],
  ['no rule', { state: { rule: null } }, 'not established'],
  ['a term that is not established', { rule: { established: false } }, 'not established'],
  ['a primary that runs alone', { rule: { cohort: [], acks: 0 } }, 'wait for no replica'],
  ['a lowered default', { reports: { n1: { unsafeCommitDefaults: 'role app' } } }, 'lowered for role app'],
  ['an override on a standby', { reports: { n2: { unsafeSettings: ['fsync'] } } }, 'fsync on n2'],
  ['a recorded gap in protection', { rule: { protectionGap: { settings: 'fsync on n1' } } }, 'fsync on n1'],
])('there is no floor with %s', (_, given, obstacle) => {
  expect(decide(given)).toEqual({ obstacle: expect.stringContaining(obstacle), floor: null });
});
