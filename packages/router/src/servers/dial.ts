// Socket helpers: connecting to a server, and reading single chunks during a handshake.

import { connect, type Socket } from 'node:net';

export interface ServerAddress {
  readonly host: string;
  readonly port: number;
  /** Path of the server's Unix socket, if the server is on this machine. */
  readonly socket?: string;
}

/** Starts connecting to the server, through its Unix socket if it has one and over TCP otherwise. */
export function dialServer({ host, port, socket }: ServerAddress): Socket {
  // As in libpq, a host that is a path names the socket directory.
  const path = socket ?? (host.startsWith('/') ? `${host}/.s.PGSQL.${port}` : undefined);
  return path === undefined ? connect({ host, port, noDelay: true, keepAlive: true }) : connect({ path });
}
