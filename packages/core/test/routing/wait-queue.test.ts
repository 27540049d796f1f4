import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { WaitQueue } from '../../src/routing/index.ts';

const waiter = (key: bigint, value: string, expiresAtMs = 100) => ({ key, expiresAtMs, value });

describe('WaitQueue', () => {
  it('releases waiters whose key is reached, in key order and then arrival order', () => {
    const list = new WaitQueue<bigint, string>(10);
    for (const one of [waiter(30n, 'c'), waiter(10n, 'a'), waiter(20n, 'b1'), waiter(20n, 'b2')])
      expect(list.add(one)).toBe(true);
    expect(list.smallestKey).toBe(10n);
    expect(list.takeReached(9n)).toEqual([]);
    expect(list.takeReached(20n).map(one => one.value)).toEqual(['a', 'b1', 'b2']);
    expect(list.size).toBe(1);
    expect(list.takeAll().map(one => one.value)).toEqual(['c']);
    expect(list.smallestKey).toBeNull();
  });

  it('rejects waiters when it is full', () => {
    const list = new WaitQueue<bigint, string>(1);
    expect(list.add(waiter(1n, 'a'))).toBe(true);
    expect(list.add(waiter(2n, 'b'))).toBe(false);
    expect(list.size).toBe(1);
  });

  it('removes expired and cancelled waiters', () => {
    const list = new WaitQueue<bigint, string>(10);
    list.add(waiter(1n, 'a', 50));
    list.add(waiter(2n, 'b', 20));
    list.add(waiter(3n, 'c', 90));
    expect(list.nextDeadlineMs()).toBe(20);
    expect(list.takeExpired(50).map(one => one.value)).toEqual(['a', 'b']);
    expect(list.remove('c')).toBe(true);
    expect(list.remove('c')).toBe(false);
    expect(list.nextDeadlineMs()).toBeNull();
  });

  it('agrees with a sorted list under any sequence of steps', async () => {
    const step = fc.record({ key: fc.bigInt({ min: 0n, max: 20n }), act: fc.constantFrom('add', 'add', 'advance') });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 40 }), steps => {
        const list = new WaitQueue<bigint, number>(100);
        let model: { key: bigint; value: number }[] = [];
        for (const [index, { key, act }] of steps.entries()) {
          if (act === 'add') {
            list.add({ key, expiresAtMs: 0, value: index });
            model = [...model, { key, value: index }].sort((a, b) =>
              a.key < b.key ? -1 : a.key > b.key ? 1 : a.value - b.value,
            );
          } else {
            const due = model.filter(one => one.key <= key).map(one => one.value);
            expect(list.takeReached(key).map(one => one.value)).toEqual(due);
            model = model.filter(one => one.key > key);
          }
        }
        expect(list.takeAll().map(one => one.value)).toEqual(model.map(one => one.value));
      }),
      { seed: 11, numRuns: 500 },
    );
  });
});
