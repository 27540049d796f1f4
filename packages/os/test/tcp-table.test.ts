import { expect, test } from 'vitest';
import { findLostPeers, type UnansweredConnections } from '../src/tcp-table.ts';

type Reading = readonly [retransmissions: number, probes: number] | 'gone';

/** Returns the peers that count as lost at the last reading, with a limit of two intervals. */
function findAfter(readings: readonly Reading[], host = '0200000A') {
  let result = { unanswered: new Map() as UnansweredConnections, lost: [] as readonly unknown[] };
  for (const reading of readings) {
    const counts = `${reading[0].toString(16).padStart(8, '0')}   104        ${reading[1]}`;
    const row = `   1: ${host}:1539 ${host}:B58C 01 0000002A:00000000 01:00000029 ${counts} 5822 2 00000000101e92c0 21 4 30 47 -1\n`;
    result = findLostPeers(reading === 'gone' ? '' : row, result.unanswered, 2);
  }
  return result.lost;
}

// biome-ignore format: a table
test.each<[string, readonly Reading[], boolean]>([
  ['answers', [[0, 0], [0, 0], [0, 0]], false],
  ['acknowledges no retransmission', [[4, 0], [9, 0], [10, 0]], true],
  ['has not been silent for long', [[0, 0], [4, 0], [5, 0]], false],
  ['answers neither keepalives nor the data after them', [[0, 1], [0, 5], [1, 6]], true],
  ['loses packets but makes progress', [[4, 0], [3, 0], [5, 0]], false],
  ['does not read, and has missed one probe', [[0, 1], [0, 1], [0, 1]], false],
  ['was given up by the kernel', [[0, 8], 'gone'], true],
  ['is back', [[0, 8], [0, 0]], false],
  ['has closed its connection', [[1, 0], 'gone'], false],
])('G18: a peer that %s', (_, readings, isLost) => {
  expect(findAfter(readings)).toEqual(isLost ? [{ localPort: 5433, remoteAddress: '10.0.0.2', remotePort: 46476 }] : []);
});

test.each([
  ['0000000000000000FFFF00000200000A', '::ffff:10.0.0.2'],
  ['B80D0120000000000000000001000000', '2001:db8::1'],
])('the address %s is %s', (host, remoteAddress) => {
  expect(findAfter([[5, 0], 'gone'], host)).toMatchObject([{ remoteAddress }]);
});
