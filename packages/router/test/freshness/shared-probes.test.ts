// Tests which probe of another worker may serve a worker's reads.

import { expect, test } from 'vitest';
import { SharedProbes } from '../../src/freshness/shared-probes.ts';

const PRIMARY = 7n;
const PATIENT = { maxInFlight: 1, intervalMs: Number.POSITIVE_INFINITY, answerMs: Number.POSITIVE_INFINITY };
const at = (lsn: bigint) => ({
  commitBound: { timeline: 2, lsn },
  endOfWal: { timeline: 2, lsn: lsn + 8n },
  xmax: lsn + 1n,
});

function createWorkers(): readonly [SharedProbes, SharedProbes, SharedProbes] {
  const memory = SharedProbes.allocateMemory(3);
  return [new SharedProbes(memory, 0), new SharedProbes(memory, 1), new SharedProbes(memory, 2)];
}

test('a probe in flight serves nobody who comes later, and the next one serves all of them', async () => {
  const [a, b, c] = createWorkers();
  expect(await a.join(PRIMARY, PATIENT)).toBe(1n);
  const [second, third] = [b.join(PRIMARY, PATIENT), c.join(PRIMARY, PATIENT)];
  a.publish(1n, PRIMARY, at(100n));
  expect(await second).toBe(2n);
  b.publish(2n, PRIMARY, at(2n ** 63n));
  expect(await third).toEqual(at(2n ** 63n));
  expect(await a.join(PRIMARY, PATIENT)).toBe(3n);
});

test('a result from another primary is not used', async () => {
  const [a, b, c] = createWorkers();
  a.begin();
  const result = b.join(PRIMARY, PATIENT);
  c.publish(c.begin(), PRIMARY + 1n, at(100n));
  expect(await result).toBe(3n);
});

test('an earlier result that replaces a later one is not used', async () => {
  const [a, b] = createWorkers();
  const early = a.begin();
  const result = b.join(PRIMARY, PATIENT);
  a.publish(a.begin(), PRIMARY, at(200n));
  a.publish(early, PRIMARY, at(100n));
  expect(await result).toBe(3n);
});

test('workers that never answer block nobody', async () => {
  const workers = createWorkers();
  const numbers = await Promise.all(
    workers.map(each => each.join(PRIMARY, { maxInFlight: 1, intervalMs: 1, answerMs: 1 })),
  );
  expect(new Set(numbers)).toEqual(new Set([1n, 2n, 3n]));
});
