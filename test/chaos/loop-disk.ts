// An ext4 file system on a loop device, which can stall or lose its power. Needs root on Linux.

import { expectSuccess, run } from '../support/program.ts';

/** The programs that this file runs. */
export const LOOP_DISK_PROGRAMS: readonly string[] = ['mkfs.ext4', 'mount', 'umount', 'fsfreeze', 'perl'];

/** EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH (linux/ext4.h). Node.js cannot call ioctl. */
const SHUTDOWN_SCRIPT = 'open(D, "<", $ARGV[0]) and ioctl(D, 0x8004587D, $flags = pack("L", 2)) or die $!';

const execute = async (command: string, ...args: string[]): Promise<void> => expectSuccess(await run(command, args));

/** Each method rejects with the output of the program that failed. */
export class LoopDisk {
  readonly path: string;

  /** The disk is mounted at `path`, and its sparse image lies next to that. */
  constructor(path: string) {
    this.path = path;
  }

  async create(): Promise<void> {
    await execute('mkfs.ext4', '-q', '-m', '0', `${this.path}.img`, '3G');
    await this.mount();
  }

  mount(): Promise<void> {
    return execute('mount', '-o', 'loop,X-mount.mkdir', `${this.path}.img`, this.path);
  }

  unmount(): Promise<void> {
    return execute('umount', this.path);
  }

  /** Blocks every write until `work` has ended. */
  async whileFrozen(work: () => Promise<unknown>): Promise<void> {
    await execute('fsfreeze', '--freeze', this.path);
    await work().finally(() => execute('fsfreeze', '--unfreeze', this.path));
  }

  /** Discards all data and metadata that have not reached the device. The disk fails until it is mounted again. */
  cutPower(): Promise<void> {
    return execute('perl', '-e', SHUTDOWN_SCRIPT, this.path);
  }
}
