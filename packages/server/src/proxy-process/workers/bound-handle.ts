// Low-level access to bound TCP sockets, through an internal function of Node.js. This access is needed to share a port
// among threads.

import net from 'node:net';
import { getSystemErrorName } from 'node:util';

/** A bound operating system socket, as node:cluster creates for its workers. */
export interface BoundSocketHandle {
  readonly fd: number;
  /** Fills in the address and returns 0, or returns the negative errno of a failed bind. */
  getsockname(out: Partial<BoundAddress>): number;
  close(): void;
}

export interface BoundAddress {
  readonly address: string;
  readonly port: number;
}

type CreateHandle = (
  address: string | null,
  port: number,
  family: 4 | 6 | null,
  fd?: number,
) => BoundSocketHandle | number;

const createHandle = (net as { _createServerHandle?: CreateHandle })._createServerHandle;

/** False if Node.js lacks the internal function. The other functions of this file must then not be called. */
export const canCreateSocketHandles = (): boolean => typeof createHandle === 'function';

/** Binds a new socket to the address. Throws if the port is in use. */
export function bindSocketHandle(address: string, port: number, family: 4 | 6): BoundSocketHandle {
  const handleOrErrno = createHandle!(address, port, family);
  const errno = typeof handleOrErrno === 'number' ? handleOrErrno : handleOrErrno.getsockname({});
  if (typeof handleOrErrno !== 'number' && errno === 0) return handleOrErrno;
  throw new Error(`the router cannot listen on port ${port} of ${address}: ${getSystemErrorName(errno)}`);
}

/** Wraps an inherited file descriptor. Throws if it is not a socket. */
export function openInheritedSocketHandle(fd: number): BoundSocketHandle {
  const handle = createHandle!(null, 0, null, fd);
  if (typeof handle === 'number') throw new Error(`descriptor ${fd} is not a socket`);
  return handle;
}
