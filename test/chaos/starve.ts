// Overloads the machine with unrelated processes, so that every server is slow but none is dead.

import { spawn } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { DbaAction } from './dba-actions.ts';

const PROCESSES = 64;
const BUSY_MS = 60_000;

/** Burns CPU, writes a file and starts a process, for as long as its parent lives. */
const BUSY_SCRIPT =
  'while kill -0 $PPID; do i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done; head -c 1000000 /dev/zero > "$1"; /bin/true; done';

/** Runs `work` beside `count` busy processes, which write their files under `parent`. */
export async function withBusyProcesses<T>(count: number, parent: string, work: () => Promise<T>): Promise<T> {
  const directory = join(parent, 'busy');
  mkdirSync(directory, { recursive: true });
  // Each gets its own session, because Linux may schedule a whole session as one process (autogroup, see sched(7)).
  const children = Array.from({ length: count }, (_, i) =>
    spawn('sh', ['-c', BUSY_SCRIPT, 'sh', join(directory, String(i))], { stdio: 'ignore', detached: true }),
  );
  try {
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
