import { mapRouterCounters, type RouterTraffic } from '@understudy/core/routing';
import { expect, test } from 'vitest';
import { parseClientsResponse, parseRemoteEvent, parseRouterReport } from '../../src/supervisor/proxy-messages.ts';

const event = { atMs: 1, kind: 'of-a-newer-release', member: null, term: null, message: 'Text.', inputs: { n: 1 } };

test("another machine's event cannot choose its ID", () => {
  expect(parseRemoteEvent({ ...event, id: 1e9 })).toEqual(event);
});

test.each([{ atMs: 1e300 }, { kind: 'two\nlines' }, { message: null }, { inputs: null }])(
  'an event with %j is refused',
  change => {
    expect(() => parseRemoteEvent({ ...event, ...change })).toThrow();
  },
);

test("a router's list of clients must have the right types", () => {
  const valid = { proxy: 'p1', instance: 'a', workerCount: 1, clients: [] };
  expect(parseClientsResponse(valid)).toEqual(valid);
  for (const change of [{ clients: [null] }, { holders: [1] }, { workerCount: 1e9 }])
    expect(() => parseClientsResponse({ ...valid, ...change })).toThrow('not valid');
});

test('the report of a proxy with pinned clients and a field of a newer release is valid', () => {
  const sessions = { active: 1, idle: 0, inTransaction: 0, pinned: 1, pinnedBy: { 'advisory lock': 1 }, newer: {} };
  const traffic: RouterTraffic = {
    ...mapRouterCounters(() => 0),
    lanes: 0,
    retries: {},
    sessions,
    pools: [],
    tenants: [],
    prepared: { sent: 0, reused: 0 },
    answers: {},
    waits: {},
    holds: { counts: [], sumMs: 0 },
    holdFailures: {},
    readRoutes: { total: {}, recent: {} },
  };
  const status = { clients: 1, reads: {}, writes: 0, held: 0, pid: 1, traffic };
  expect(parseRouterReport({ host: 'p1', port: 5432, status }).status).toEqual(status);
});
