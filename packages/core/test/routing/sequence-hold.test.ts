import { expect, test } from 'vitest';
import { GUESSED_HOLD_MS, NEXT_CALL_MS, SEQUENCE_HOLD_MS, SequenceHold } from '../../src/routing/index.ts';

const createWrite = (precedesSequenceRead = false) => ({ precedesSequenceRead });

function expectEndAt(hold: SequenceHold, ms: number, isWanted = false): void {
  hold.expire(ms - 1, isWanted);
  expect(hold.isExpectingRead).toBe(true);
  hold.expire(ms, isWanted);
  expect(hold.isExpectingRead).toBe(false);
}

test('a call holds the connection for the next call, and for the later writes of its session', () => {
  const hold = new SequenceHold();
  hold.onWrite(createWrite(), false, 0);
  expect(hold.isExpectingRead).toBe(false);
  hold.onEarlierValueRead(0);
  expectEndAt(hold, NEXT_CALL_MS);
  hold.onEarlierValueRead(100);
  hold.onWrite(createWrite(), false, 100);
  hold.onWrite(createWrite(), false, 200);
  expectEndAt(hold, 200 + SEQUENCE_HOLD_MS);
});

test('other sessions expect a call after the same statement, until one of them makes none', () => {
  const [caller, idle, busy, insert] = [new SequenceHold(), new SequenceHold(), new SequenceHold(), createWrite()];
  caller.onWrite(insert, false, 0);
  caller.onEarlierValueRead(0);
  idle.onWrite(insert, false, 0);
  expectEndAt(idle, GUESSED_HOLD_MS);
  expect(insert).toEqual(createWrite(false));

  const other = createWrite(true);
  busy.onWrite(other, false, 0);
  busy.onWrite(other, false, 1);
  expect([busy.isExpectingRead, other]).toEqual([false, createWrite(false)]);
});

function createCaller(): SequenceHold {
  const hold = new SequenceHold();
  hold.onEarlierValueRead(0);
  return hold;
}

test('an UPDATE holds nothing until a call has followed it, and does not prolong the hold of an INSERT', () => {
  const hold = createCaller();
  hold.onWrite(createWrite(), true, 0);
  expect(hold.isExpectingRead).toBe(false);
  hold.onWrite(createWrite(true), true, 100);
  hold.onWrite(createWrite(), true, 200);
  expectEndAt(hold, 100 + SEQUENCE_HOLD_MS);
});

test('a wanted connection is kept only for a call that directly follows the write or its commit', () => {
  const hold = createCaller();
  hold.onWrite(createWrite(), false, 0);
  hold.onCommit(2_000);
  expectEndAt(hold, 2_000 + GUESSED_HOLD_MS, true);
});

test('a session that keeps inserting gives up a wanted connection before a write, not after one', () => {
  const hold = createCaller();
  const states = [0, GUESSED_HOLD_MS - 1, GUESSED_HOLD_MS].map(ms => {
    hold.onWrite(createWrite(), false, ms);
    hold.expire(ms, true);
    return hold.mustYield;
  });
  expect([states, hold.isExpectingRead]).toEqual([[false, false, true], true]);
});
