// A small ext4 file system on a loop device, which a test can stall.

import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmdirSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { has } from './requirements.ts';

export const hasLoopDisks = (): boolean => has('root', 'loop devices', 'mkfs.ext4', 'mount', 'umount', 'fsfreeze');

export class LoopDisk {
  readonly path: string;

  /** Mounts an empty file system at `path`, which is created if it is missing. */
  constructor(path: string) {
    this.path = path;
    const directory = mkdtempSync(join(tmpdir(), 'understudy-image-'));
    const image = join(directory, 'image');
    writeFileSync(image, '');
    truncateSync(image, 4 * 1024 ** 3);
    mkdirSync(path, { recursive: true });
    execFileSync('mkfs.ext4', ['-q', image]);
    execFileSync('mount', ['-o', 'loop', image, path]);
    rmdirSync(join(path, 'lost+found'));
    // The loop device keeps the image until it is unmounted.
    rmSync(directory, { recursive: true });
  }

  /** Every write hangs until `thaw`, and not even SIGKILL ends the writer. */
  freeze(): void {
    execFileSync('fsfreeze', ['-f', this.path]);
  }

  /** Does nothing if the file system is not frozen. */
  thaw(): void {
    spawnSync('fsfreeze', ['-u', this.path]);
  }

  remove(): void {
    this.thaw();
    spawnSync('umount', ['-l', this.path]);
  }
}
