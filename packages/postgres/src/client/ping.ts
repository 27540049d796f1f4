// A liveness check for the postmaster that needs no login, similar to libpq's PQping.

import { connect } from 'node:net';

/** The protocol's SSLRequest message: its length, then the code 1234 5679. */
const SSL_REQUEST = Buffer.from([0, 0, 0, 8, 4, 210, 22, 47]);

/**
 * Returns true if the server responds to an SSLRequest within `timeoutMs`. The backend that PostgreSQL starts for the
 * connection responds before it takes any lock (ProcessStartupPacket in backend_startup.c), and logs nothing. If the
 * postmaster is hung, the kernel accepts the connection but no response comes.
 */
export function pingServer(
  { host, port }: { readonly host: string; readonly port: number },
  timeoutMs: number,
): Promise<boolean> {
  return new Promise(resolve => {
    const socket = connect({ host, port });
    const settle = (answered: boolean): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(answered);
    };
    const timer = setTimeout(() => setImmediate(() => settle(false)), timeoutMs);
    socket.once('connect', () => socket.write(SSL_REQUEST));
    socket.once('data', () => settle(true));
    socket.once('close', () => settle(false));
    socket.on('error', () => settle(false));
  });
}
