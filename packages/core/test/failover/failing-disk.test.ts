import { expect, it } from 'vitest';
import type { MemberReport, ServerReport } from '../../src/cluster/index.ts';
import { decideNextActions, shouldLetLeaseExpire } from '../../src/failover/index.ts';
import {
  buildView,
  DEFAULT_RULE,
  healthyReports,
  NOW_MS,
  primary,
  report,
  streaming,
  type ViewParts,
} from './view-builder.ts';

const kinds = (parts: ViewParts): readonly string[] =>
  decideNextActions(buildView(parts), NOW_MS).map(({ action }) =>
    action.kind === 'alarm' ? action.code : action.kind,
  );
const failing = (was: 'primary' | 'replica', forMs: number): ServerReport => ({
  kind: 'failing',
  was,
  forMs,
  fault: 'fsync',
});
const replicas = (change: Partial<MemberReport>): MemberReport[] =>
  ['n2', 'n3'].map(id => report(id, streaming(id), change));
const CRASHED = { kind: 'stopped', cleanShutdown: false, crashed: true, timeline: 4, checkpointLsn: 0n } as const;

it.each([
  [500, 'change-store'],
  [2500, 'primary-failing'],
])('after 2 s of a failing primary, replicas that last wrote %i ms ago lead to %s', (diskVerifiedAgoMs, expected) => {
  const reports = [report('n1', failing('primary', 2000)), ...replicas({ diskVerifiedAgoMs })];
  expect(kinds({ self: 'n1', reports })).toEqual([expected]);
});

it('a replica that still streams leaves the cohort when its disk keeps failing', () => {
  const after = (forMs: number): unknown =>
    kinds({ self: 'n1', reports: healthyReports({ n2: failing('replica', forMs) }) });
  expect([after(2000), after(6000)]).toEqual([[], ['set-synchronous-names']]);
});

it('a stopped replica is neither started nor repaired while its disk fails', () => {
  const reports = [report('n1', primary()), report('n2', CRASHED, { diskFailure: 'EROFS' })];
  expect(kinds({ self: 'n2', reports })).toEqual(['replica-failing']);
});

it.each([
  [false, []],
  [true, ['change-store']],
])(
  'with a silent primary that sends keepalives, a hanging test commit (%s) leads to %j',
  (primaryCommitHangs, expected) => {
    const reports = [report('n1', primary()), ...replicas({ primaryCommitHangs })];
    expect(kinds({ self: 'n2', reports, silentMs: { n1: 20_000 } })).toEqual(expected);
  },
);

it('a failing primary without synchronous standbys gives up its lease only once it is fenced', () => {
  const proposal = { term: 8, by: 'n1', trigger: 'primary-failing', atMs: 0, noticedMs: 0 } as const;
  const { state } = buildView({
    self: 'n1',
    reports: [],
    state: { proposal, rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } },
  });
  const running = report('n1', failing('primary', 2000), { diskFailure: 'EIO' });
  expect(shouldLetLeaseExpire(state, running)).toBe(false);
  expect(shouldLetLeaseExpire(state, { ...running, server: CRASHED, postmasterPid: null })).toBe(true);
});
