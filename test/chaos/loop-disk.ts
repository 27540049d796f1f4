// An ext4 file system on a loop device, which can stall or lose its power. Needs root on Linux.

import { rm, rmdir } from 'node:fs/promises';
import { expectSuccess, run } from '../support/program.ts';
import { has } from '../support/requirements.ts';

export const hasLoopDisks = (): boolean =>
  has('root', 'loop devices', 'mkfs.ext4', 'mount', 'umount', 'fsfreeze', 'perl');

/** EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH (linux/ext4.h). Node.js cannot call ioctl. */
const SHUTDOWN_SCRIPT = 'open(D, "<", $ARGV[0]) and ioctl(D, 0x8004587D, $flags = pack("L", 2)) or die $!';

const execute = async (command: string, ...args: string[]): Promise<void> => expectSuccess(await run(command, args));

/** Each method rejects with the output of the program that failed. */
export class LoopDisk {
  readonly path: string;
  readonly #image: string;

  /** The disk is mounted at `path`. `image` is its sparse file. */
  constructor(path: string, image = `${path}.img`) {
    this.path = path;
    this.#image = image;
  }

  /** Creates and mounts an empty file system. */
  async create(): Promise<this> {
    await execute('mkfs.ext4', '-q', '-m', '0', this.#image, '3G');
    await this.mount();
    await rmdir(`${this.path}/lost+found`);
    return this;
  }

  mount(): Promise<void> {
    return execute('mount', '-o', 'loop,X-mount.mkdir', this.#image, this.path);
  }

  unmount(): Promise<void> {
    return execute('umount', this.path);
  }

  /** Every write hangs until `thaw`, and not even SIGKILL ends the writer. */
  freeze(): Promise<void> {
    return execute('fsfreeze', '--freeze', this.path);
  }

  /** Does nothing if the file system is not frozen. */
  async thaw(): Promise<void> {
    await run('fsfreeze', ['--unfreeze', this.path]);
  }

  async whileFrozen(work: () => Promise<unknown>): Promise<void> {
    await this.freeze();
    await work().finally(() => this.thaw());
  }

  async remove(): Promise<void> {
    await this.thaw();
    await run('umount', ['--lazy', this.path]);
    await rm(this.#image, { force: true });
  }

  /** Discards all data and metadata that have not reached the device. The disk fails until it is mounted again. */
  cutPower(): Promise<void> {
    return execute('perl', '-e', SHUTDOWN_SCRIPT, this.path);
  }
}
