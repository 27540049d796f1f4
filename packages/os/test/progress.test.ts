import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { expect, it, onTestFinished } from 'vitest';
import { hasWorked, waitWhileProgressing } from '../src/progress.ts';

const earlier = { runnableMs: 500, timeslices: 40, waitsForDisk: false, walFile: '0007', runsCommand: false };

it.each([
  ['polls while it is idle', { runnableMs: 505, timeslices: 90 }, false],
  ['runs or waits for a CPU', { runnableMs: 700, timeslices: 41 }, true],
  ['waits for a slow disk', { waitsForDisk: true, timeslices: 42 }, true],
  ['waits for a stalled disk', { waitsForDisk: true }, false],
  ['has reached the next WAL file', { walFile: '0008' }, true],
])('a process that %s', (_, change, expected) => {
  expect(hasWorked(earlier, { ...earlier, ...change }, 1000)).toBe(expected);
});

it.runIf(process.platform === 'linux')('a wait outlasts its timeout only while the process works', async () => {
  const waitFor = (script: string): Promise<boolean> => {
    const child = spawn(process.execPath, ['-e', script]);
    onTestFinished(() => void child.kill());
    return waitWhileProgressing(child.pid!, once(child, 'exit'), 1100);
  };
  const scripts = ['while (performance.now() < 1800);', 'process.stdin.resume()'];
  expect(await Promise.all(scripts.map(waitFor))).toEqual([true, false]);
});
