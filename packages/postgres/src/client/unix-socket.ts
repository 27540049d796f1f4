// Locates a member's Unix socket.

import { join } from 'node:path';

/** sockaddr_un holds 104 bytes on macOS and the BSDs and 108 on Linux, including the terminating zero. */
const MAX_PATH_BYTES = 103;
/** PostgreSQL's name for the socket of a port (UNIXSOCK_PATH in src/include/libpq/pqcomm.h). */
const socketName = (port: number | string): string => `.s.PGSQL.${port}`;
const LONGEST_SOCKET_NAME = socketName(65_535);
/** Matches the names of sockets and their lock files. */
const SOCKET_FILE = /^\.s\.PGSQL\.\d+(\.lock)?$/;

/**
 * Returns the socket directory of a member's server. This is the member directory, which only the server's account may
 * enter. Returns null if the path is too long for a socket.
 */
export function socketDirectory(memberDirectory: string): string | null {
  const fits = Buffer.byteLength(join(memberDirectory, LONGEST_SOCKET_NAME)) <= MAX_PATH_BYTES;
  return fits ? memberDirectory : null;
}

/** Returns the path of the server's socket, or null if it has none. */
export function socketPath(memberDirectory: string, port: number): string | null {
  const directory = socketDirectory(memberDirectory);
  return directory === null ? null : join(directory, socketName(port));
}

export function isSocketFile(name: string): boolean {
  return SOCKET_FILE.test(name);
}

/**
 * Formats a value for `unix_socket_directories`. Each directory is quoted, so that it may contain commas and spaces.
 */
export function formatSocketDirectories(directories: readonly string[]): string {
  return directories.map(directory => `"${directory.replaceAll('"', '""')}"`).join(', ');
}
