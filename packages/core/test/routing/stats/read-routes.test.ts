import { describe, expect, it, test } from 'vitest';
import {
  decideUnusedReplicasWarning,
  type ReadCountsByReason,
  summarizeReads,
  sumReadRoutes,
} from '../../../src/routing/index.ts';

test('the share leaves out write transactions, and the reasons of several routers are summed and ordered', () => {
  const example = { statement: 'table t', detail: 't', database: 'd', user: 'u' };
  const a = { 'fresh-replica': 30, 'write-transaction': 500, 'in-transaction': 20, 'relation-leads': 25 };
  const b = { 'in-transaction': 25 };
  const sum = sumReadRoutes({ total: a, recent: a, examples: { 'relation-leads': example } }, { total: b, recent: b });
  expect(summarizeReads(sum)).toMatchObject({
    onReplicas: 30,
    onPrimary: 70,
    inWriteTransactions: 500,
    replicaShare: 0.3,
    reasons: [
      { code: 'in-transaction', reads: 45, advice: expect.stringContaining('Read before') },
      { code: 'relation-leads', reads: 25, advice: expect.stringContaining('allowFunctions'), example },
    ],
  });
  expect(summarizeReads({ recent: { 'write-transaction': 5 } })).toMatchObject({ replicaShare: null, reasons: [] });
});

test('a reason that only a router of another version knows is described by its code', () => {
  const recent = { 'later-reason': 7 } as ReadCountsByReason;
  expect(summarizeReads({ recent }).reasons).toEqual([
    { code: 'later-reason', reads: 7, description: 'later-reason', advice: '' },
  ]);
});

describe('the warning that replicas get almost no reads', () => {
  const raised = decideUnusedReplicasWarning(
    null,
    { 'session-pinned': 300, 'in-transaction': 650, 'fresh-replica': 50 },
    0,
  );

  it('names the share and the most frequent reason', () => {
    expect(raised?.message).toMatch(/only 5 % of 1000 reads.*in-transaction/);
  });

  it.each<readonly [string, ReadCountsByReason]>([
    ['an idle cluster', {}],
    ['few reads', { 'in-transaction': 599 }],
    ['a workload of writes', { 'write-transaction': 100_000, 'in-transaction': 10 }],
    [
      'reads sent to the primary on purpose',
      { 'asked-for-primary': 9000, 'hint-primary': 9000, 'primary-takes-reads': 9000 },
    ],
    ['a tenth on replicas', { 'in-transaction': 900, 'fresh-replica': 100 }],
  ])('is not raised for %s', (_title, recent) => {
    expect(decideUnusedReplicasWarning(null, recent, 0)).toBeNull();
  });

  it.each<readonly [string, ReadCountsByReason, number, boolean]>([
    ['stays when the share rises a little', { 'in-transaction': 800, 'fresh-replica': 200 }, 1000, true],
    ['ends at a quarter', { 'in-transaction': 750, 'fresh-replica': 250 }, 1000, false],
    ['ends when the replicas answer everything', { 'fresh-replica': 600 }, 1000, false],
    ['stays during a pause', {}, 599_000, true],
    ['ends after a long pause', {}, 600_000, false],
  ])('%s', (_title, recent, nowMs, isRaised) => {
    expect(decideUnusedReplicasWarning(raised, recent, nowMs) !== null).toBe(isRaised);
  });
});
