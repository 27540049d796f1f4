// Shares one listening port among the proxy's worker threads.

import { type ChildProcess, spawn } from 'node:child_process';
import { lookup } from 'node:dns/promises';
import { isIP, type Server } from 'node:net';
import { type BoundSocketHandle, bindSocketHandle, openInheritedSocketHandle } from './bound-handle.ts';

const DUPLICATE_TIMEOUT_MS = 10_000;
/**
 * The script of a child process that sends every received handle back to its parent. The kernel gives each copy a new
 * descriptor.
 */
const ECHO_SCRIPT = "process.on('message', (message, handle) => process.send(message, handle));";

/**
 * A bound port with one file descriptor per worker thread. Threads cannot share a descriptor, because Node.js closes a
 * thread's listening descriptor when the thread exits. Node.js has no `dup`, and its `reusePort` does not work on
 * macOS, so the descriptor is duplicated by passing the socket to a child process and back.
 */
export class SharedListeningSocket {
  readonly #handle: BoundSocketHandle;
  /**
   * Handles of the descriptors that were given to worker threads. Each thread closes its own descriptor. The handles
   * are kept from garbage collection, because collecting one would close its descriptor number again, and the number
   * may have been reused by then.
   */
  readonly #duplicates: BoundSocketHandle[] = [];
  #isClosed = false;

  private constructor(handle: BoundSocketHandle) {
    this.#handle = handle;
  }

  /** Rejects if the port is in use. */
  static async bind(host: string, port: number): Promise<SharedListeningSocket> {
    const { address, family } = isIP(host) > 0 ? { address: host, family: isIP(host) } : await lookup(host);
    const handle = bindSocketHandle(address, port, family === 6 ? 6 : 4);
    if (handle.fd < 0) throw new Error('this system cannot share a port among threads: set proxy.workers to 1');
    return new SharedListeningSocket(handle);
  }

  /** Wraps an inherited descriptor. Throws if it is not a socket. */
  static fromInheritedDescriptor(fd: number): SharedListeningSocket {
    return new SharedListeningSocket(openInheritedSocketHandle(fd));
  }

  /**
   * Returns `count` new descriptors for the port, or none if it was closed meanwhile. Each descriptor is then owned by
   * the thread that receives it.
   */
  async duplicateDescriptors(count: number): Promise<number[]> {
    const child = spawn(process.execPath, ['-e', ECHO_SCRIPT], { stdio: ['ignore', 'ignore', 'ignore', 'ipc'] });
    try {
      const copies = await duplicateHandle(child, this.#handle, count);
      if (this.#isClosed) for (const copy of copies.splice(0)) copy.close();
      this.#duplicates.push(...copies);
      return copies.map(handle => handle.fd);
    } finally {
      child.kill('SIGKILL');
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#handle.close();
  }
}

function duplicateHandle(child: ChildProcess, handle: BoundSocketHandle, count: number): Promise<BoundSocketHandle[]> {
  return new Promise((resolve, reject) => {
    const copies: BoundSocketHandle[] = [];
    const timer = setTimeout(() => reject(new Error('the port could not be shared in time')), DUPLICATE_TIMEOUT_MS);
    const fail = (error: Error): void => {
      clearTimeout(timer);
      reject(error);
    };
    child.once('error', fail);
    child.once('exit', () => fail(new Error('the port could not be shared')));
    child.on('message', (_message, copy) => {
      copies.push(copy as unknown as BoundSocketHandle);
      if (copies.length < count) return;
      clearTimeout(timer);
      resolve(copies);
    });
    for (let i = 0; i < count; i++) child.send(i, handle as unknown as Server, error => error && fail(error));
  });
}
