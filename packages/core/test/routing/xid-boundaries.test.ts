import { expect, test } from 'vitest';
import { planCommitStatusCheck, type Topology, XidBoundaryHistory } from '../../src/routing/index.ts';
import { topologyWithTimelines } from './timeline-fixtures.ts';

test('a commit is classified by the boundary of the first failover after it', () => {
  const boundaries = new XidBoundaryHistory();
  boundaries.record(topologyWithTimelines([1, 2], '700'));
  const third = topologyWithTimelines([1, 2, 3], '900');
  boundaries.record(third);
  const classify = (id: string) => [1, 2].map(timeline => boundaries.classifyAfterFailover(id, timeline, third));
  expect(['699', '700', '899', '900'].map(classify)).toEqual([
    ['query-status', 'query-status'],
    ['rolled-back', 'query-status'],
    ['rolled-back', 'query-status'],
    ['rolled-back', 'rolled-back'],
  ]);
});

test('the result is unknown for an abandoned timeline, the current one, or one without a recorded boundary', () => {
  const boundaries = new XidBoundaryHistory();
  boundaries.record(topologyWithTimelines([1, 2], '700'));
  // Timeline 2 was abandoned: the next primary forked from the end of timeline 1.
  const next = topologyWithTimelines([1, 3]);
  boundaries.record(next);
  expect([1, 2, 3].map(timeline => boundaries.classifyAfterFailover('699', timeline, next))).toEqual([
    'unknown',
    'unknown',
    'unknown',
  ]);
});

test('a restart between a commit and a failover takes precedence over the failover', () => {
  const boundaries = new XidBoundaryHistory();
  boundaries.record({ ...topologyWithTimelines([1]), restart: { before: 20, xidBoundary: '600' } });
  const next = topologyWithTimelines([1, 2], '700');
  boundaries.record(next);
  const statusOf = (xid: string, startedAtMs: number) =>
    planCommitStatusCheck(
      { xid, term: 1, timeline: 1, serverRun: { startedAtMs, statsResetAtMs: 0 } },
      next,
      boundaries,
    ).kind;
  expect([statusOf('599', 20), statusOf('600', 20)]).toEqual(['query-status', 'rolled-back']);
  // A commit sent after the restart, and one sent before an earlier, unrecorded restart.
  expect([statusOf('600', 30), statusOf('599', 10)]).toEqual(['query-status', 'unknown']);
});

test('after a restart without a boundary, the status from the next primary is not trusted', () => {
  const boundaries = new XidBoundaryHistory();
  boundaries.record({ ...topologyWithTimelines([1]), startedAtMs: 30 });
  const next = topologyWithTimelines([1, 2], '700');
  boundaries.record(next);
  const statusOf = (xid: string, startedAtMs: number) =>
    planCommitStatusCheck(
      { xid, term: 1, timeline: 1, serverRun: { startedAtMs, statsResetAtMs: 0 } },
      next,
      boundaries,
    ).kind;
  expect([statusOf('600', 20), statusOf('700', 20), statusOf('600', 30)]).toEqual([
    'unknown',
    'rolled-back',
    'query-status',
  ]);
});

test('a restart of which only the cluster state tells makes the status of earlier commits unknown', () => {
  const crashRestart = { timeline: 1, checkpointLsn: '0/10' };
  const next = { ...topologyWithTimelines([1, 2], '700'), firstOpenXid: '703', crashRestart };
  const resolveAfter = (before: object, startedAtMs: number) => {
    const boundaries = new XidBoundaryHistory();
    boundaries.record({ ...topologyWithTimelines([1]), startedAtMs, ...before });
    boundaries.record(next);
    const commit = { xid: '600', term: 1, timeline: 1, serverRun: { startedAtMs, statsResetAtMs: 0 } };
    return [
      planCommitStatusCheck(commit, next, boundaries).kind,
      boundaries.findFirstXidAfter({ term: 1, startedAtMs }, next),
    ];
  };
  expect(resolveAfter({}, 20)).toEqual(['unknown', null]);
  // The same record was already there when the commit was sent.
  expect(resolveAfter({ crashRestart }, 30)).toEqual(['query-status', '703']);
});

test('the first ID after a lost run is that of the run that followed it', () => {
  const boundaries = new XidBoundaryHistory();
  const findAfter = (topology: Topology, startedAtMs = 20) => {
    boundaries.record(topology);
    return boundaries.findFirstXidAfter({ term: 1, startedAtMs }, topology);
  };
  expect(findAfter({ ...topologyWithTimelines([1]), firstOpenXid: '500', startedAtMs: 20 })).toBeNull();
  const restart = { before: 20, xidBoundary: '600' };
  expect(findAfter({ ...topologyWithTimelines([1]), restart, startedAtMs: 30 })).toBe('600');
  // The router has not seen timeline 2.
  expect(findAfter({ ...topologyWithTimelines([1, 2, 3]), firstOpenXid: '900' }, 30)).toBeNull();
  expect(findAfter({ ...topologyWithTimelines([1, 4]), firstOpenXid: '700' }, 30)).toBe('700');
  expect(findAfter({ ...topologyWithTimelines([1, 4, 5]), firstOpenXid: '800' }, 30)).toBe('700');
});
