import { expect, it } from 'vitest';
import {
  type CoordinationHistory,
  type CoordinationViolations,
  checkCoordination,
  LOCK_KINDS,
  type LockKind,
} from './coordination-checker.ts';

const EMPTY: CoordinationHistory = { holds: [], ids: [], notifications: [], listeners: [] };
const CLEAN: CoordinationViolations = { sharedLocks: [], repeatedIds: [], lateIds: [], missedNotifications: [] };

const hold = (client: string, fromMs: number, untilMs: number, lock: LockKind = 'row') => ({
  lock,
  client,
  fromMs,
  untilMs,
});
const id = (value: number, commitSentAtMs: number, committedAtMs: number | null) => ({
  id: value,
  commitSentAtMs,
  committedAtMs,
});
/** `a`, `b` and `c` commit one after another. `x` is concurrent with `c`. */
const listener = (received: string, stayedOpen: boolean, listeningAtMs = 0) => ({
  notifications: [
    { payload: 'a', sentAtMs: 10, committedAtMs: 15 },
    { payload: 'b', sentAtMs: 20, committedAtMs: 25 },
    { payload: 'x', sentAtMs: 28, committedAtMs: 33 },
    { payload: 'c', sentAtMs: 30, committedAtMs: 35 },
  ],
  listeners: [{ listeningAtMs, received: [...received], stayedOpen }],
});

it.each<[string, Partial<CoordinationHistory>]>([
  ['a lock that passes from one client to the next', { holds: [hold('b', 20, 30), hold('a', 0, 19)] }],
  ['different locks that are held at once', { holds: [hold('a', 0, 20), hold('b', 10, 30, 'table')] }],
  ['an ID that is reissued because its transaction was lost', { ids: [id(1, 0, null), id(1, 20, 25)] }],
  ['a lower ID that never commits', { ids: [id(2, 0, 5), id(1, 10, null)] }],
  ['an acknowledgement that arrives after that of the next commit', { ids: [id(1, 0, 30), id(2, 10, 20)] }],
  ['a listener that has every notification', listener('abxc', true)],
  ['a listener that began late', listener('xc', true, 22)],
  ['a closed listener that lacks the last notifications', listener('a', false)],
  ['a closed listener that lacks a concurrent notification', listener('abc', false)],
])('accepts %s', (_, history) => {
  expect(checkCoordination({ ...EMPTY, ...history })).toEqual(CLEAN);
});

it.each(LOCK_KINDS)('finds two clients inside one %s lock', lock => {
  const holds = [hold('b', 10, 20, lock), hold('a', 0, 50, lock), hold('c', 30, 40, lock)];
  expect(checkCoordination({ ...EMPTY, holds })).toEqual({
    ...CLEAN,
    sharedLocks: [`${lock} lock: a and b at 10 ms`, `${lock} lock: a and c at 30 ms`],
  });
});

it.each<[string, Partial<CoordinationHistory>, Partial<CoordinationViolations>]>([
  ['an ID that is committed twice', { ids: [id(1, 0, 5), id(1, 10, 15)] }, { repeatedIds: [1] }],
  ['an ID that commits after a higher one', { ids: [id(2, 0, 5), id(1, 10, 15)] }, { lateIds: ['1 after 2'] }],
  ['an open listener that lacks the last', listener('abx', true), { missedNotifications: ['connection 0 missed c'] }],
  ['a closed listener with a gap', listener('ac', false), { missedNotifications: ['connection 0 missed b'] }],
])('finds %s', (_, history, found) => {
  expect(checkCoordination({ ...EMPTY, ...history })).toEqual({ ...CLEAN, ...found });
});
