import { Socket } from 'node:net';
import { expect, test, vi } from 'vitest';
import { LookupQueue } from '../../src/auth/lookup-queue.ts';

test('a client that leaves while its lookup waits causes no query, and the next client gets its turn', async () => {
  const queue = new LookupQueue();
  const finishers: ((value: null) => void)[] = [];
  for (let i = 0; i < 64; i++) void queue.run(new Socket(), () => new Promise(finish => finishers.push(finish)));
  const [leaving, lookup] = [new Socket(), vi.fn(async () => 'found')];
  const [abandoned, next] = [queue.run(leaving, lookup), queue.run(new Socket(), lookup)];
  leaving.destroy();
  await expect(abandoned).rejects.toThrow('closed');
  finishers[0]!(null);
  expect(await next).toBe('found');
  expect(lookup).toHaveBeenCalledTimes(1);
});
