import { expect, test } from 'vitest';
import { areSynchronousNamesSafe, recordProtectionGap } from '../../../src/failover/replication/protection.ts';
import { buildView, DEFAULT_RULE, healthyReports, primary } from '../view-builder.ts';

test.each([
  ['ANY 1 (n2_t7, n3_t7)', true],
  ['ANY 1 (n2_t7)', true],
  ['ANY 1 (understudy_nobody)', true],
  ['', false],
  ['*', false],
  ['ANY 1 (n2_t7, n4_t7)', false],
  ['ANY 1 (n2_t6)', false],
])("synchronous_standby_names = '%s' is safe: %s", (names, isSafe) => {
  expect(areSynchronousNamesSafe(DEFAULT_RULE, names)).toBe(isSafe);
});

test.each([
  ['unflushed WAL', undefined, 0x2028n, '0/2028'],
  ['an empty page', undefined, 0x2018n, '0/2000'],
  ['an empty segment', undefined, 0x1000028n, '0/1000000'],
  ['WAL that a crash has shortened', '0/9000', 0x2100n, '0/2100'],
])('a gap ends at a position that replicas can reach, with %s', (_, endLsn, insertLsn, expected) => {
  const state = { rule: { ...DEFAULT_RULE, protectionGap: { settings: 'fsync on n1', endLsn } } };
  const view = buildView({ self: 'n1', state, reports: healthyReports({ n1: primary({ insertLsn }) }) });
  expect(recordProtectionGap(view)[0]?.action).toHaveProperty('nextState.rule.protectionGap.endLsn', expected);
});
