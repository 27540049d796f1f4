import { Socket } from 'node:net';
import type { Account } from './account.ts';

/** Returns a socket that connects as this account, for `peer` authentication. The kernel records the effective user at the time of connect(2), which Node.js calls synchronously. Only root can switch users; otherwise, or with null, the socket connects as the current user. */
export function createSocketAsAccount(account: Account | null): Socket {
  const socket = new Socket();
  if (account === null || process.geteuid?.() !== 0) return socket;
  const connect = socket.connect.bind(socket) as (...args: unknown[]) => Socket;
  socket.connect = ((...args: unknown[]) => {
    const gid = process.getegid!();
    process.setegid!(account.gid);
    process.seteuid!(account.uid);
    try {
      return connect(...args);
    } finally {
      process.seteuid!(0);
      process.setegid!(gid);
    }
  }) as typeof socket.connect;
  return socket;
}
