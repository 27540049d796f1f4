import { expect, test } from 'vitest';
import { updateProxyRoster } from '../../src/cluster/proxy-roster.ts';

test.each([
  ['a new proxy joins', 'p1', 'p2 p1', '', 'p1 p2'],
  ['a crashed proxy stays', 'p1 p2', 'p1', '', 'p1 p2'],
  ['a stopped proxy leaves', 'p1 p2', 'p1', 'p2', 'p1'],
  ['a new proxy replaces one crashed proxy', 'p1 p2 p3', 'p1 p4', '', 'p1 p3 p4'],
  ['a new proxy waits for the heartbeat of each other one', 'p1 silent', 'p1 silent p3', '', 'p1 silent'],
])('%s', (_, roster, running, retired, expected) => {
  const sightings = {
    running: running.split(' '),
    retired: retired.split(' '),
    hasRunBeside: (name: string) => name !== 'silent',
  };
  expect(updateProxyRoster(roster.split(' '), sightings).join(' ')).toBe(expected);
});
