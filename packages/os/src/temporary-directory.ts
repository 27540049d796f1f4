// Temporary directories that do not outlive the process, even if it is killed.

import { spawn } from 'node:child_process';
import type { OsAccount } from './account.ts';
import { spawnOptionsForAccount, withSystemPath } from './command.ts';
import { chownToAccount } from './files.ts';
import { mkdtemp, rm } from './fs.ts';

/** `read` returns when this process has ended. A removal can fail while an orphaned program is still writing there. */
const REMOVE_AFTER_PARENT_SCRIPT = 'read line; for attempt in 1 2 3; do rm -rf -- "$1" && break; sleep 1; done';

/**
 * Calls `use` with a new directory that only the account can enter, and whose path begins with `prefix`. The directory
 * is removed when `use` has settled, or when this process ends before that.
 */
export async function withTemporaryDirectory<T>(
  account: OsAccount | null,
  prefix: string,
  use: (directory: string) => Promise<T>,
): Promise<T> {
  const directory = await mkdtemp(prefix);
  const remover = spawn('/bin/sh', ['-c', REMOVE_AFTER_PARENT_SCRIPT, 'sh', directory], {
    ...spawnOptionsForAccount(account),
    cwd: '/',
    env: withSystemPath(),
    stdio: ['pipe', 'ignore', 'ignore'],
    // Ctrl-C must not end it.
    detached: true,
  });
  // The work can be done without it.
  remover.on('error', () => undefined).unref();
  try {
    await chownToAccount(account, directory);
    return await use(directory);
  } finally {
    await rm(directory, { recursive: true, force: true }).finally(() => remover.kill('SIGKILL'));
  }
}
