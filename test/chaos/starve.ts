// A chaos action that overloads the machine.

import { spawn } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import type { DbaAction } from './dba-actions.ts';

const PROCESSES = 64;
const BUSY_MS = 60_000;

/** Burns CPU, writes a file and starts a process, in a loop. */
const BUSY_SCRIPT =
  'while :; do i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done; head -c 1000000 /dev/zero > "$1"; /bin/true; done';

/** Unrelated processes saturate the machine, so that every server is slow but none is dead. */
export const OVERLOAD_ACTIONS: readonly DbaAction[] = [
  {
    name: `${PROCESSES} busy processes`,
    perform: async ({ cluster }) => {
      const directory = join(cluster.parent, 'busy');
      mkdirSync(directory, { recursive: true });
      const others = Array.from({ length: PROCESSES }, (_, i) =>
        spawn('sh', ['-c', BUSY_SCRIPT, 'sh', join(directory, String(i))], { stdio: 'ignore' }),
      );
      await new Promise(resolve => setTimeout(resolve, BUSY_MS));
      for (const other of others) other.kill('SIGKILL');
    },
  },
];
