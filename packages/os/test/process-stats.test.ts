import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { expect, test } from 'vitest';
import { has } from '../../../test/support/requirements.ts';
import {
  cpuWaitMsBetweenSamples,
  isProcessSuspended,
  parseSchedstatCpuWaitMs,
  parseWalFileFromProcessTitle,
  readServerProcessStats,
} from '../src/process-stats.ts';

test.each([
  ['1000000 2500000 7\n', 2.5],
  ['', 0],
  ['garbage', 0],
])('parses the schedstat %j', (text, expected) => {
  expect(parseSchedstatCpuWaitMs(text)).toBe(expected);
});

test.each([
  ['postgres: main: startup recovering 0000000100000000000000FE\0\0\0', '0000000100000000000000FE'],
  ['postgres: startup waiting for 0000000100000000000000FE', null],
  ['postgres: checkpointer ', null],
])('parses the WAL file from the process title %j', (title, expected) => {
  expect(parseWalFileFromProcessTitle(title)).toBe(expected);
});

test.runIf(process.platform === 'linux')(
  'distinguishes a stopped process from a sleeping one, and returns null after it exits',
  async () => {
    const child = spawn('sleep', ['600']);
    await once(child, 'spawn');
    const { pid } = child as { pid: number };
    expect(readServerProcessStats(pid)).toMatchObject({ stopped: false });
    child.kill('SIGSTOP');
    await expect.poll(() => readServerProcessStats(pid)?.stopped).toBe(true);
    expect(isProcessSuspended(pid)).toBe(true);
    child.kill('SIGKILL');
    await once(child, 'exit');
    expect([readServerProcessStats(pid), isProcessSuspended(pid)]).toEqual([null, false]);
  },
);

test.runIf(has('taskset'))('includes the CPU wait time of children', async () => {
  // Two busy children share one CPU, so each waits for the other.
  const child = spawn('taskset', ['-c', '0', 'sh', '-c', 'while :; do :; done & while :; do :; done & wait'], {
    detached: true,
  });
  await once(child, 'spawn');
  const { pid } = child as { pid: number };
  try {
    const before = readServerProcessStats(pid)!;
    await expect
      .poll(() => cpuWaitMsBetweenSamples(before, readServerProcessStats(pid)!), { timeout: 20_000 })
      .toBeGreaterThan(50);
  } finally {
    process.kill(-pid, 'SIGKILL');
  }
});
