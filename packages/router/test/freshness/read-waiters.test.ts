import { expect, test } from 'vitest';
import { ReadWaiters } from '../../src/freshness/read-waiters.ts';

const LONG_MS = 60_000;

/** Records the names of woken waiters, in order. */
function watched(): { readonly woken: string[]; readonly watch: (name: string, over: Promise<void>) => void } {
  const woken: string[] = [];
  return { woken, watch: (name, over) => void over.then(() => woken.push(name)) };
}

const settled = (): Promise<void> => new Promise(resolve => setImmediate(resolve));

test('a new position wakes only the waiters that it satisfies, lowest first', async () => {
  const waits = new ReadWaiters(10);
  const { woken, watch } = watched();
  for (const lsn of [300n, 100n, 200n]) watch(String(lsn), waits.waitForReplay(lsn, LONG_MS));
  watch('question 2', waits.waitForProbe(2, LONG_MS));
  expect([waits.lowestAwaitedLsn, waits.size]).toEqual([100n, 4]);
  waits.onReplay(200n);
  await settled();
  expect(woken).toEqual(['100', '200']);
  waits.onProbeResult(1);
  await settled();
  expect(woken).toEqual(['100', '200']);
  waits.onProbeResult(2);
  await settled();
  expect(woken).toEqual(['100', '200', 'question 2']);
  expect(waits.lowestAwaitedLsn).toBe(300n);
  waits.wakeAll();
  await settled();
  expect([woken.at(-1), waits.size]).toEqual(['300', 0]);
});

test('waiters time out, even when the queue is full', async () => {
  const waits = new ReadWaiters(1);
  await Promise.all([waits.waitForReplay(100n, 5), waits.waitForReplay(200n, 1), waits.waitForProbe(7, 3)]);
  expect([waits.size, waits.lowestAwaitedLsn]).toEqual([0, null]);
});

test('a completed wait does not keep the process alive', async () => {
  const keeping = (): number => process.getActiveResourcesInfo().filter(name => name === 'Timeout').length;
  const before = keeping();
  const waits = new ReadWaiters(1);
  const over = waits.waitForReplay(100n, LONG_MS);
  waits.onReplay(100n);
  await over;
  expect(keeping()).toBe(before);
});

test('reads share a wait for the same probe, but never one that has ended or is longer', async () => {
  const waits = new ReadWaiters(1);
  const first = waits.waitForProbe(2, LONG_MS);
  expect(waits.waitForProbe(2, LONG_MS)).toBe(first);
  waits.wakeAll();
  expect(waits.waitForProbe(2, LONG_MS)).not.toBe(first);
  const short = waits.waitForProbe(2, 1);
  await short;
  expect(waits.waitForProbe(2, 1)).not.toBe(short);
});
