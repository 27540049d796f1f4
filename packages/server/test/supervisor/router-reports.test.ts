import type { RouterTraffic } from '@understudy/core/routing';
import { expect, test } from 'vitest';
import {
  isReportDue,
  RouterRegistry,
  type RouterReport,
  STATISTICS_BYTES_PER_SECOND,
} from '../../src/supervisor/router-registry.ts';

const status = { clients: 1, reads: {}, writes: 0, held: 0, pid: null };
const STORED: RouterReport = { host: 'a', port: 1, drained: null, secretsGeneration: 0, status };
const BUSY = { ...STORED, status: { ...status, writes: 9 } };
const DUE_MS = (JSON.stringify(BUSY).length / STATISTICS_BYTES_PER_SECOND) * 1000;

test.each([
  ['a drain', { ...STORED, drained: 'x' }, 0, true],
  ['statistics above the budget', BUSY, DUE_MS - 1, false],
  ['statistics within the budget', BUSY, DUE_MS + 1, true],
  ['no change', STORED, 1e9, false],
])('a report with %s', (_what, report, storedAgoMs, isDue) => {
  expect(isReportDue(report, STORED, storedAgoMs)).toBe(isDue);
});

test('a valid heartbeat updates the counters of the last report', () => {
  const routers = new RouterRegistry();
  routers.onTopicMessage({ topic: '', from: 'p1', content: STORED });
  for (const content of [BUSY.status, { writes: 'many' }, null])
    routers.onHeartbeat({ topic: '', from: 'p1', content });
  expect(routers.status.writes).toBe(9);
});

test('G14: an alarm is due at once, and a change of its text is not', () => {
  const cutOff = (unreachableServers: object): RouterReport => ({
    ...STORED,
    status: { ...status, traffic: { unreachableServers } as RouterTraffic },
  });
  expect(isReportDue(cutOff({ n1: 'timeout' }), cutOff({}), 0)).toBe(true);
  expect(isReportDue(cutOff({ n1: 'timeout' }), cutOff({ n1: 'refused' }), 0)).toBe(false);
});

test('a further report shows that a router is alive, and its first one does not', () => {
  const routers = new RouterRegistry();
  for (const from of ['p2', 'p1']) routers.onTopicMessage({ topic: '', from, content: STORED });
  expect(routers.hasRunBeside('p1', 'p2')).toBe(false);
  routers.onTopicMessage({ topic: '', from: 'p1', content: BUSY });
  expect(routers.hasRunBeside('p1', 'p2')).toBe(true);
});
