import { expect, test } from 'vitest';
import { isClientsResponse, parseRemoteEvent } from '../../src/node/proxy-messages.ts';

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
  const responses = [{ clients: [], terminated: 1 }, { clients: [null] }, { clients: [], terminated: {} }];
  expect(responses.map(isClientsResponse)).toEqual([true, false, false]);
});
