import { execFileSync } from 'node:child_process';
import { closeSync, openSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { SerialQueue } from '@understudy/os';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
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

test.each([true, false])('stdout reaches its file (Node.js lets the write method be replaced: %s)', writable => {
  const path = join(testDirectory(), 'log');
  const fd = openSync(path, 'w');
  const script = `
    import { writeOutputInBackground } from '${new URL('../../dist/log/background-writer.js', import.meta.url)}';
    Object.defineProperty(process.stdout, '_write', { value: process.stdout._write, writable: ${writable} });
    writeOutputInBackground();
    process.stdout.write('text');`;
  execFileSync(process.execPath, ['--input-type=module', '-e', script], { stdio: ['ignore', fd, 'pipe'] });
  closeSync(fd);
  expect(readFileSync(path, 'utf8')).toBe('text');
});
