// Vitest runs this once around a whole run. The run gets a temporary directory of its own, and fails if a process that
// uses this directory is still alive at the end.

import { execFileSync } from 'node:child_process';
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statfsSync } from 'node:fs';
import { availableParallelism, freemem, tmpdir } from 'node:os';
import { join } from 'node:path';
import { findProcessesUsing, trackSharedMemory } from './leaks.ts';
import { byTier } from './tier.ts';
import { until } from './wait.ts';

/** Processes that were signalled by the last test get this long to exit. */
const EXIT_TIMEOUT_MS = 5000;

const MEMORY_DIRECTORY = '/dev/shm';
/** Covers the files and the processes of one worker's clusters. */
const MEMORY_PER_WORKER_BYTES = 1.5 * 1024 ** 3;

/**
 * Returns a directory in memory, or null if there is none with enough room or the user has set TMPDIR. The tests copy,
 * sync and delete hundreds of data directories, and on a disk each syncfs also waits for the files of the other tests.
 */
function findMemoryDirectory(): string | null {
  if (process.platform !== 'linux' || process.env['TMPDIR'] !== undefined) return null;
  const mounts = readFileSync('/proc/mounts', 'utf8').split('\n');
  const mount = mounts.findLast(line => line.includes(` ${MEMORY_DIRECTORY} tmpfs rw`));
  // Some tests run scripts that they have written.
  if (mount === undefined || mount.includes('noexec')) return null;
  const { bavail, bsize } = statfsSync(MEMORY_DIRECTORY);
  const freeBytes = Math.min(bavail * bsize, freemem(), process.constrainedMemory() || Infinity);
  return freeBytes >= (availableParallelism() + 1) * MEMORY_PER_WORKER_BYTES ? MEMORY_DIRECTORY : null;
}

/** Returns the teardown. */
export function setup(): () => Promise<void> {
  // Several test files pack the package at the same time, and must find nothing left to copy.
  if (process.env['TEST_TIER'] === 'full') execFileSync(process.execPath, ['packages/server/prepack.mjs']);
  const parent = byTier({ quick: findMemoryDirectory(), full: null }) ?? process.env['TEST_SYSTEM_TMPDIR'] ?? tmpdir();
  // The name is short because the path of a Unix socket is limited to about 100 bytes.
  const directory = mkdtempSync(join(parent, 'ut-'));
  // An interrupted run has no teardown, and its files would go on using memory.
  process.once('exit', () => {
    // A reaper has yet to remove its network namespaces.
    for (const { pid, command } of findProcessesUsing(directory)) if (!command.includes('reaper.mjs')) kill(pid);
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });
  // Holds data directories that are initialized once and copied by many test files.
  const templates = join(directory, 'templates');
  mkdirSync(templates);
  // PostgreSQL's account must be able to traverse both.
  chmodSync(directory, 0o1777);
  chmodSync(templates, 0o711);
  process.env['TMPDIR'] = directory;
  // The tests' clusters stay out of the account's registry of clusters.
  process.env['XDG_STATE_HOME'] = join(directory, 'state');
  process.env['TEST_TEMPLATES'] = templates;
  const removeOrphanedSegments = trackSharedMemory();

  const waitForExits = (): Promise<unknown> =>
    until('no process', async () => findProcessesUsing(directory).length === 0, EXIT_TIMEOUT_MS).catch(() => null);

  return async () => {
    await waitForExits();
    const leaked = findProcessesUsing(directory);
    for (const { pid } of leaked) kill(pid);
    await waitForExits();
    removeOrphanedSegments();
    rmSync(directory, { recursive: true, force: true });
    if (leaked.length === 0) return;
    // Vitest only logs an error that a teardown throws.
    process.exitCode = 1;
    process.stderr.write(`The tests left processes running:\n${leaked.map(p => `  ${p.pid} ${p.command}\n`).join('')}`);
  };
}

function kill(pid: number): void {
  try {
    process.kill(pid, 'SIGKILL');
  } catch {
    // The process has exited with its parent.
  }
}
