import { expect, it } from 'vitest';
import { judgeTakeover, type TakeoverConsent, type TakeoverFacts } from '../../src/failover/operations/takeover.ts';

const ALL = { acceptsSplit: true, acceptsLoss: true, confirmsShutdown: true };

it.each<[TakeoverFacts, TakeoverConsent, string]>([
  [{ end: 'marker' }, {}, 'ready marker'],
  [{ end: 'shutdown' }, ALL, 'ready shutdown'],
  [{ end: 'marker', hasWriters: true }, { ...ALL, acceptsSplit: false }, 'refused writers'],
  [{ end: 'marker', hasWriters: true }, { acceptsSplit: true }, 'ready accepted-split'],
  [{ end: 'shutdown', isUnreadable: true }, { ...ALL, acceptsSplit: false }, 'refused unreadable'],
  [{ end: 'shutdown', mayBeFailingOver: true }, ALL, 'refused failing-over'],
  [{ end: 'earlier-shutdown' }, {}, 'refused unconfirmed'],
  [{ end: 'earlier-shutdown' }, { confirmsShutdown: true }, 'ready earlier-shutdown'],
  [{ end: 'earlier-shutdown', hasRunUnfollowed: true }, { confirmsShutdown: true }, 'refused ran-unfollowed'],
  [{ end: 'shutdown', lacksWal: true }, { ...ALL, acceptsLoss: false }, 'refused lacks-wal'],
  [{ end: null }, { ...ALL, acceptsLoss: false }, 'refused no-end'],
  [{ end: null }, { acceptsLoss: true }, 'ready accepted-loss'],
])('a takeover with %j and the consent %j is %s', (facts, consent, expected) => {
  expect(Object.values(judgeTakeover(facts, consent)).join(' ')).toBe(expected);
});
