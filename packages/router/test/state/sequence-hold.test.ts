import { expect, test } from 'vitest';
import { SEQUENCE_HOLD_MS, SequenceHold } from '../../src/state/sequence-hold.ts';

test('a session keeps its connection for a while after each request, once it has read an earlier value', () => {
  const hold = new SequenceHold();
  hold.onCompleted({ readsEarlierValue: false }, 0);
  expect(hold.getRemainingMs(0)).toBe(0);
  hold.onCompleted({ readsEarlierValue: true }, 0);
  expect([hold.getRemainingMs(1), hold.getRemainingMs(SEQUENCE_HOLD_MS + 1)]).toEqual([SEQUENCE_HOLD_MS - 1, 0]);
  hold.onCompleted({ readsEarlierValue: false }, 60_000);
  expect(hold.getRemainingMs(60_000)).toBe(SEQUENCE_HOLD_MS);
  hold.end();
  expect(hold.getRemainingMs(60_000)).toBe(0);
});
