import { expect, test } from 'vitest';
import { type ListenerMoveFacts, mayHaveMissedNotifications } from '../../src/recovery/missed-notifications.ts';

const TOPOLOGY = { term: 5, xidBoundary: '100', switchoverXidCount: 2 };
const MOVE: ListenerMoveFacts = { lostTerm: 4, deliveredBelowXid: '100', topology: TOPOLOGY, xmax: '102' };

test.each<[string, Partial<ListenerMoveFacts>, boolean]>([
  ['only the promotion took IDs', {}, false],
  ['nothing took an ID', { topology: { ...TOPOLOGY, switchoverXidCount: 0 }, xmax: '100' }, false],
  ['a transaction ended on the new primary', { xmax: '103' }, true],
  ['a transaction ended on the old primary', { topology: { ...TOPOLOGY, xidBoundary: '101' }, xmax: '103' }, true],
  ['the new primary has used an ID again', { topology: { ...TOPOLOGY, xidBoundary: '99' } }, true],
  ['the boundary is unknown', { topology: { term: 5, switchoverXidCount: 2 } }, true],
  ['a failover', { topology: { term: 5, xidBoundary: '100' } }, true],
  ['the same primary has restarted', { lostTerm: 5 }, true],
  ['another term lay between', { lostTerm: 3 }, true],
])('%s', (_, facts, expected) => {
  expect(mayHaveMissedNotifications({ ...MOVE, ...facts })).toBe(expected);
});
