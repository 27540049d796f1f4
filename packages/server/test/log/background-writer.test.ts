import { SerialQueue } from '@understudy/os';
import { expect, test } from 'vitest';
import { BackgroundWriter } from '../../src/log/background-writer.ts';

test('text that waits for the disk is limited, and the log says what was dropped', async () => {
  const queue = new SerialQueue();
  const written: string[] = [];
  const writer = new BackgroundWriter(queue, async text => void written.push(text));
  for (let i = 0; i < 1026; i++) writer.write('x'.repeat(1024));
  await queue.drain();
  writer.write('later');
  await queue.drain();
  expect(written).toEqual([expect.stringContaining('2048 characters were dropped'), 'later']);
});
