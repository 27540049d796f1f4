import { expect, test } from 'vitest';
import { ReadRouteCounter } from '../../src/stats/read-route-counter.ts';

const read = (text: string) => ({ fingerprint: Buffer.from(text), index: 0, detail: '', database: 'd', user: 'u' });

test('a read and its example are recent for a minute, and the total remains', () => {
  const counter = new ReadRouteCounter();
  counter.count('in-transaction', 'n1');
  counter.statements.primary += 3;
  counter.offerExample('in-transaction', read('table t'));
  for (let nowMs = 0; nowMs < 60_000; nowMs += 500)
    expect(counter.report(nowMs).recent).toEqual({ 'in-transaction': 1 });
  counter.count('fresh-replica', 'n2');
  counter.statements.replica += 1;
  expect(counter.report(60_000)).toEqual({
    total: { 'in-transaction': 1, 'fresh-replica': 1 },
    recent: { 'fresh-replica': 1 },
    recentByMember: { n1: 0, n2: 1 },
    recentStatements: { primary: 0, replica: 1 },
    examples: {},
  });
});

test("a member's reads leave out write transactions, and the reads of a removed member of that name", () => {
  const counter = new ReadRouteCounter();
  counter.count('fresh-replica', 'n2');
  counter.report(0);
  counter.count('fresh-replica', 'n2');
  counter.forgetMember('n2');
  counter.count('fresh-replica', 'n2');
  counter.count('write-transaction', 'n1');
  expect(counter.report(60_000).recentByMember).toEqual({ n2: 1 });
});

test('the example is the statement that prevails, and follows a change of the workload', () => {
  const counter = new ReadRouteCounter();
  const [common, rare] = [read('table common'), read('table rare')];
  const exampleAfter = (reads: readonly (typeof common)[]) => {
    for (const each of reads) counter.offerExample('in-transaction', each);
    counter.count('in-transaction', 'n1');
    return counter.report(0).examples?.['in-transaction']?.statement;
  };
  expect(exampleAfter([rare, ...Array(1000).fill(common), rare])).toBe('table common');
  expect(exampleAfter(Array(40).fill(rare))).toBe('table rare');
});
