import { expect, test } from 'vitest';
import { planSequenceSkip, type SequenceState } from '../../src/cluster/index.ts';

const SERIAL: SequenceState = {
  lastValue: 33n,
  increment: 1n,
  min: 1n,
  max: 2n ** 31n - 1n,
  cache: 1n,
  cycles: false,
  isInUse: false,
};
const BIG = { min: -(2n ** 63n), max: 2n ** 63n - 1n };

test.each<[string, Partial<SequenceState>, object]>([
  ['serial', {}, { kind: 'setval', distance: 6600n, isComplete: true }],
  ['descending', { ...BIG, increment: -50n }, { kind: 'setval', distance: -330_000n, isComplete: true }],
  ['cached', { cache: 100n }, { kind: 'setval', distance: 26_400n, isComplete: true }],
  ['in use', { isInUse: true }, { kind: 'nextval', calls: 6599n, isComplete: true }],
  ['cached and in use', { isInUse: true, cache: 1000n }, { kind: 'nextval', calls: 100_000n, isComplete: false }],
  ['smallserial', { max: 32_767n }, { kind: 'setval', distance: 2045n, isComplete: false }],
  ['small', { max: 100n }, { kind: 'nextval', calls: 32n, isComplete: false }],
  ['nearly used up', { max: 66n }, { kind: 'none', isComplete: false }],
  ['a short cycle', { max: 66n, cycles: true }, { kind: 'none', isComplete: false }],
  [
    'a longer cycle',
    { max: 5000n, lastValue: 4900n, cycles: true },
    { kind: 'nextval', calls: 32n, isComplete: false },
  ],
  ['a long cycle', { lastValue: SERIAL.max, cycles: true }, { kind: 'nextval', calls: 6599n, isComplete: true }],
])('the skip of 200 records: %s', (_, change, expected) => {
  expect(planSequenceSkip({ ...SERIAL, ...change }, 200)).toEqual(expected);
});

test('no number of failovers uses a sequence up', () => {
  const sequence = { ...SERIAL, max: 32_767n };
  const positions = Array.from({ length: 200 }, () => {
    const skip = planSequenceSkip(sequence, 200);
    if (skip.kind !== 'none') sequence.lastValue += skip.kind === 'setval' ? skip.distance : skip.calls + 1n;
    return sequence.lastValue;
  });
  expect(positions[9]).toBeLessThan(sequence.max / 2n);
  expect(positions.at(-1)).toBeLessThan(sequence.max);
});
