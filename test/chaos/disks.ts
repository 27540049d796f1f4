// Gives each member a small tmpfs, so that tests can fill its disk.

import { spawnSync } from 'node:child_process';
import { mkdirSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { TestCluster } from '../support/cluster.ts';

/** Twice what the workload writes in an hour, because a new clone is made next to the old data. */
const SIZE = '2g';

/**
 * Moves each member of a stopped cluster onto its own tmpfs. Returns a function that unmounts them, or null if mounting
 * is not permitted.
 */
export function mountDisks(cluster: TestCluster): (() => void) | null {
  const members = join(cluster.data, 'members');
  const mounted: string[] = [];
  const unmount = (): void => {
    for (const path of mounted) run('umount', '-l', path);
  };
  for (const id of readdirSync(members)) {
    const [path, aside] = [join(members, id), join(members, `.${id}`)];
    renameSync(path, aside);
    mkdirSync(path);
    if (!run('mount', '-t', 'tmpfs', '-o', `size=${SIZE}`, 'understudy-chaos', path)) {
      rmSync(path, { recursive: true });
      renameSync(aside, path);
      unmount();
      return null;
    }
    mounted.push(path);
    if (!run('cp', '-a', `${aside}/.`, path)) throw new Error(`${aside} could not be copied`);
    rmSync(aside, { recursive: true, force: true });
  }
  return unmount;
}

/** True if this process is permitted to mount file systems. */
export function canMount(directory: string): boolean {
  if (process.platform !== 'linux' || process.getuid?.() !== 0) return false;
  const path = join(directory, 'mount-probe');
  mkdirSync(path);
  const isMounted = run('mount', '-t', 'tmpfs', '-o', 'size=1m', 'understudy-chaos', path);
  if (isMounted) run('umount', path);
  rmSync(path, { recursive: true });
  return isMounted;
}

function run(command: string, ...args: string[]): boolean {
  return spawnSync(command, args).status === 0;
}
