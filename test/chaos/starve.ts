// Overloads the machine with unrelated processes, so that every server is slow but none is dead.

import { type ChildProcess, spawn } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate, setTimeout as sleep } from 'node:timers/promises';
import type { DbaAction } from './dba-actions.ts';

const PROCESSES = 64;
const BUSY_MS = 60_000;

/** Once its input ends, burns CPU, writes a file and starts a process, for as long as its parent lives. */
const BUSY_SCRIPT =
  'read -r _; while kill -0 $PPID; do i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done; head -c 1000000 /dev/zero > "$1"; /bin/true; done';

/** Runs `work` beside `count` busy processes, which write their files under `parent`. */
export async function withBusyProcesses<T>(count: number, parent: string, work: () => Promise<T>): Promise<T> {
  const directory = join(parent, 'busy');
  mkdirSync(directory, { recursive: true });
  const children: ChildProcess[] = [];
  try {
    // Each gets its own session, because Linux may schedule a whole session as one process (autogroup, see sched(7)).
    for (let i = 0; i < count; i++) {
      const args = ['-c', BUSY_SCRIPT, 'sh', join(directory, String(i))];
      children.push(spawn('sh', args, { stdio: ['pipe', 'ignore', 'ignore'], detached: true }));
      await setImmediate();
    }
    // They begin together. On a busy machine `spawn` would block the clients in this process for seconds.
    for (const child of children) child.stdin!.destroy();
    return await work();
  } finally {
    for (const child of children) child.kill('SIGKILL');
  }
}

export const OVERLOAD_ACTIONS: readonly DbaAction[] = [
  {
    name: `${PROCESSES} busy processes`,
    perform: ({ cluster }) => withBusyProcesses(PROCESSES, cluster.parent, () => sleep(BUSY_MS)),
  },
];
