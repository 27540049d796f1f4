// Weighted time decides when to act, and elapsed time is what is reported.

import { expect, test } from 'vitest';
import type { ServerReport } from '../../src/cluster/index.ts';
import { decideNextActions } from '../../src/failover/index.ts';
import { buildView, healthyReports, NOW_MS } from './view-builder.ts';

test.each([
  ['n1', { kind: 'unresponsive', was: 'primary' }],
  ['n1', { kind: 'failing', was: 'primary', fault: 'fsync' }],
  ['n2', { kind: 'unresponsive', was: 'replica' }],
] as const)('G14: %s reports the elapsed time of %j', (self, fault) => {
  const decide = (server: ServerReport) =>
    decideNextActions(buildView({ self, reports: healthyReports({ [self]: server }) }), NOW_MS);
  expect(decide({ ...fault, forMs: 1000, elapsedMs: 20_000 })).toEqual([]);
  const [decision] = decide({ ...fault, forMs: 6000, elapsedMs: 750 });
  expect(decision?.reason).toContain('for 750 ms');
  if (self === 'n1') expect(decision?.inputs['noticedMs']).toBe(750);
});
