// The order and the number of the writes that a CoalescingWriter makes.

import { expect, it } from 'vitest';
import { CoalescingWriter } from '../src/etcd/coalescing-writer.ts';

it('does not let a waiting value overwrite one that is put just as the previous write ends', async () => {
  const written: number[] = [];
  const writer = new CoalescingWriter<number>(async value => void written.push(value));
  await Promise.all([writer.put(1).then(() => writer.put(3)), writer.put(2)]);
  expect(written).toEqual([1, 3]);
});
