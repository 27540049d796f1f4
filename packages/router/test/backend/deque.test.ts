import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { Deque } from '../../src/backend/deque.ts';

describe('Deque', () => {
  it('behaves as an array does', async () => {
    const commands = fc.array(
      fc.oneof(
        fc.record({ push: fc.nat() }),
        fc.constant('shift' as const),
        fc.constant('shift' as const),
        fc.record({ front: fc.array(fc.nat(), { maxLength: 3 }) }),
      ),
      {
        maxLength: 300,
        size: 'max',
      },
    );
    await fc.assert(
      fc.property(commands, list => {
        const deque = new Deque<number>();
        const model: number[] = [];
        for (const command of list) {
          if (command === 'shift') expect(deque.shift()).toBe(model.shift());
          else if ('push' in command) {
            deque.push(command.push);
            model.push(command.push);
          } else {
            deque.unshiftAll(command.front);
            model.unshift(...command.front);
          }
          expect([...deque]).toEqual(model);
          expect([deque.size, deque.head, deque.last]).toEqual([model.length, model[0], model.at(-1)]);
        }
      }),
      { seed: 6, numRuns: 20 },
    );
  });

  it('is usable after it has held very many items', () => {
    const deque = new Deque<number>();
    const items = Array.from({ length: 5_000 }, (_, i) => i);
    for (const item of items) deque.push(item);
    expect(deque.clear()).toEqual(items);
    deque.push(7);
    expect([...deque]).toEqual([7]);
  });
});
