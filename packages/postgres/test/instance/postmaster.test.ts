import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { expect, onTestFinished, test } from 'vitest';
import { waitForExit } from '../../src/instance/postmaster.ts';

test('G18: the wait for a process to exit ends with an error while the process stays', async () => {
  const child = spawn(process.execPath, ['-e', 'process.stdin.resume()']);
  onTestFinished(() => void child.kill());
  const pid = child.pid!;
  const handle = { pid, exited: once(child, 'exit').then(([exitCode, signal]) => ({ pid, exitCode, signal })) };
  await expect(waitForExit(handle, 1)).rejects.toMatchObject({ code: 'fence-incomplete' });
  child.kill();
  await expect(waitForExit(handle, 60_000)).resolves.toBeUndefined();
});
