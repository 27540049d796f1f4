// Keeps a server's processes from noticing that their postmaster has died.
//
// The postmaster holds the only write end of a pipe, and its children take the end of that pipe as its death
// (InitPostmasterDeathWatchHandle in postmaster.c). On Linux, another process can open a second write end through
// /proc.

import { nullIfThrows } from './errno.ts';
import { closeSync, constants, openSync, readdirSync, readlinkSync } from './fs.ts';

/** An open write end of a postmaster's pipe. */
export interface PostmasterPipe {
  close(): void;
}

/**
 * Opens the pipe of the postmaster with this PID. Throws on other systems than Linux, and if /proc denies
 * access or shows no such pipe. Once the postmaster has exited, the caller must kill its children and close the pipe.
 */
export function openPostmasterPipe(pid: number): PostmasterPipe {
  if (process.platform !== 'linux') throw new Error('this needs Linux');
  const directory = `/proc/${pid}/fd`;
  const pipes = new Set<string>();
  // The standard streams come first, and may be pipes too. The postmaster keeps both ends of its own pipe open.
  for (const name of readdirSync(directory).filter(name => Number(name) > 2)) {
    const target = readLinkIfPresent(`${directory}/${name}`);
    if (!target?.startsWith('pipe:')) continue;
    if (pipes.has(target)) {
      const descriptor = openSync(`${directory}/${name}`, constants.O_WRONLY | constants.O_NONBLOCK);
      return { close: () => closeSync(descriptor) };
    }
    pipes.add(target);
  }
  throw new Error(`${directory} does not show the postmaster's pipe`);
}

/** The postmaster closes the socket of each new connection at once, so a listed descriptor may be gone. */
function readLinkIfPresent(path: string): string | null {
  return nullIfThrows(() => readlinkSync(path));
}
