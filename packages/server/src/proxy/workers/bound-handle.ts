// Low-level access to bound TCP sockets, through an internal function of Node.js. This access is needed to share a port
// among threads and to use a socket passed by systemd.

import net from 'node:net';
import { getSystemErrorName } from 'node:util';

/** A bound operating system socket, as node:cluster creates for its workers. */
export interface BoundSocketHandle {
  readonly fd: number;
  /** Fills in the address and returns 0, or returns the negative errno of a failed bind. */
  getsockname(out: Partial<BoundAddress>): number;
  /** Returns 0 if the socket is connected to a peer. */
  getpeername(out: object): number;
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

/** Binds a new socket to the address. Throws if the port is in use. */
export function bindSocketHandle(address: string, port: number, family: 4 | 6): BoundSocketHandle {
  const handleOrErrno = getHandleFactory()(address, port, family);
  const errno = typeof handleOrErrno === 'number' ? handleOrErrno : handleOrErrno.getsockname({});
  if (typeof handleOrErrno !== 'number' && errno === 0) return handleOrErrno;
  throw new Error(`the router cannot listen on port ${port} of ${address}: ${getSystemErrorName(errno)}`);
}

/**
 * Wraps an inherited file descriptor, and returns the handle and its bound address. Throws if the descriptor is not a
 * TCP socket that clients can connect to.
 */
export function openInheritedSocketHandle(fd: number): {
  readonly handle: BoundSocketHandle;
  readonly address: BoundAddress;
} {
  const handle = getHandleFactory()(null, 0, null, fd);
  if (typeof handle === 'number' || typeof handle.getsockname !== 'function')
    throw new Error(`descriptor ${fd} is not a TCP socket`);
  const bound: Partial<BoundAddress> = {};
  const errno = handle.getsockname(bound);
  if (errno !== 0) throw new Error(`descriptor ${fd} has no address (${getSystemErrorName(errno)})`);
  if (handle.getpeername({}) === 0) throw new Error(`descriptor ${fd} is a connection, not a port`);
  const { address, port } = bound;
  if (address === undefined || !port) throw new Error(`descriptor ${fd} is bound to no port`);
  return { handle, address: { address, port } };
}

function getHandleFactory(): CreateHandle {
  const create = (net as unknown as { _createServerHandle?: CreateHandle })._createServerHandle;
  if (create === undefined)
    throw new Error(
      'this release of Node.js cannot share a port: set proxy.workers to 1, and let no socket unit open it',
    );
  return create;
}
