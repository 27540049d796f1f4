import { expect, it } from 'vitest';
import { disposable, giveBack, SpentMemory } from '../../src/postgres/spent-memory.ts';

const BYTES = 1024 * 1024;

it('frees only disposable buffers that the reader has moved past', () => {
  const parts = [disposable(Buffer.alloc(BYTES)), Buffer.alloc(BYTES), disposable(Buffer.alloc(BYTES))];
  const spent = new SpentMemory();
  for (const part of parts) for (const half of [part.subarray(0, 100), part.subarray(100)]) spent.reach(half);
  expect(parts.map(({ length }) => length)).toEqual([BYTES, BYTES, BYTES]);
  spent.giveBack();
  expect(parts.map(({ length }) => length)).toEqual([0, BYTES, BYTES]);
});

it('does not free the pool that small buffers share', () => {
  const small = Buffer.from('kept');
  giveBack(small.buffer);
  expect(small.toString()).toBe('kept');
});
