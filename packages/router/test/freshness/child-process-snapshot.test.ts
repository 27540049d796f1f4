import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { ChildProcessSnapshot } from '../../src/freshness/child-process-snapshot.ts';

let shell: ChildProcessWithoutNullStreams;
let child: number;
let list: ChildProcessSnapshot;

/** Runs a command in the shell, and resolves with the PID of its newest background process. */
async function run(command: string): Promise<number> {
  shell.stdin.write(`${command}\necho $!\n`);
  return Number((await once(shell.stdout, 'data'))[0]);
}

describe.runIf(existsSync('/proc/thread-self/children'))('the children of a process', () => {
  beforeEach(async () => {
    shell = spawn('sh', { detached: true });
    child = await run('/bin/true; tail -f /dev/null &');
    list = await vi.waitUntil(() => ChildProcessSnapshot.forSiblingsOf(child), { timeout: 20_000 });
  });

  afterEach(() => {
    list.close();
    process.kill(-shell.pid!, 'SIGKILL');
  });

  test('are unchanged while nothing happens', () => {
    expect(list.pids).toEqual([child]);
    expect(list.isUnchanged()).toBe(true);
  });

  test.each([
    ['a new child process is running', 'tail -f /dev/null &'],
    ['a child process has started and exited', '/bin/true'],
  ])('have changed when %s', async (_, command) => {
    await run(command);
    (await vi.waitUntil(() => ChildProcessSnapshot.forSiblingsOf(child), { timeout: 20_000 })).close();
    expect(list.isUnchanged()).toBe(false);
  });

  test('have changed when their parent has exited', async () => {
    shell.kill('SIGKILL');
    await once(shell, 'exit');
    expect(list.isUnchanged()).toBe(false);
  });
});

test('returns null for a process that does not exist', () => {
  expect(ChildProcessSnapshot.forSiblingsOf(2 ** 30)).toBeNull();
});
