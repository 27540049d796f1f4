// systemd socket activation for the proxy. systemd keeps the port open, so clients queue instead of being refused while
// the proxy restarts.

import { type AddressInfo, Socket } from 'node:net';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';

/** The environment variables of socket activation; see sd_listen_fds(3). */
const ACTIVATION_VARIABLES = ['LISTEN_PID', 'LISTEN_FDS', 'LISTEN_FDNAMES', 'LISTEN_PIDFDID'] as const;
const FIRST_FD = 3;

/** A listening socket that systemd holds open whether or not the proxy is running. */
export interface ActivatedSocket {
  readonly fd: number;
  readonly host: string;
  readonly port: number;
}

type Environment = Readonly<Record<string, string | undefined>>;

/** Returns the number of sockets passed to the process with this PID. */
export function countActivatedSockets(env: Environment, pid: number): number {
  const count = env['LISTEN_FDS'] ?? '';
  return env['LISTEN_PID'] === String(pid) && /^\d{1,9}$/.test(count) ? Number(count) : 0;
}

/**
 * Returns the socket that systemd passed to this process, or null. Removes the activation variables from `env` so that
 * child processes do not inherit them. The descriptor stays open for the life of the process. Throws `bad-socket`.
 */
export function takeActivatedSocket(env: Record<string, string | undefined>, pid: number): ActivatedSocket | null {
  const count = countActivatedSockets(env, pid);
  for (const name of ACTIVATION_VARIABLES) delete env[name];
  if (count === 0) return null;
  if (count > 1)
    throw new UnderstudyError('bad-socket', { why: `it passes ${count} of them, and a proxy listens on one` });
  const refuse = (what: string, cause?: unknown): UnderstudyError =>
    new UnderstudyError('bad-socket', { why: `descriptor ${FIRST_FD} is ${what}` }, { cause });
  let socket: Socket;
  try {
    // This object only inspects the descriptor, and accepts no client.
    socket = new Socket({ fd: FIRST_FD, readable: false, writable: false });
  } catch (error) {
    throw refuse('not a TCP socket', error);
  }
  const { address, port } = socket.address() as Partial<AddressInfo>;
  if (address === undefined) throw refuse('not a TCP socket');
  if (socket.remotePort !== undefined) throw refuse('a connection, not a port');
  if (!port) throw refuse('bound to no port');
  return { fd: FIRST_FD, host: address, port };
}

/**
 * Returns the settings with the port replaced by the socket's port. The configured host is normally left unchanged,
 * because other machines use it to reach this machine.
 *
 * The exception is a loopback host combined with a socket that accepts remote clients. TLS is off by default for a
 * loopback host, which would leave those clients unencrypted, so the socket's address replaces the host.
 */
export function withActivatedSocketAddress(settings: Settings, socket: ActivatedSocket | null): Settings {
  if (socket === null) return settings;
  const host = isLoopback(settings.host) && !isLoopback(socket.host) ? socket.host : settings.host;
  return { ...settings, host, port: socket.port };
}
