// Checks whether a server accepts connections without logging in, like libpq's PQping.

import type { Socket } from 'node:net';
import { Backend, readErrorFields, startupMessage } from '@understudy/wire';
import { dial, type ServerAddress } from './dial.ts';
import { nextChunk } from './next-chunk.ts';
import { secureServer, type ServerTls } from './server-tls.ts';

/** SQLSTATEs with which a server rejects all connections while it is starting, stopping or recovering from a crash. */
const CLOSED: ReadonlySet<string> = new Set(['57P01', '57P02', '57P03']);

const asking = new Map<string, Promise<boolean>>();

/** Resolves to true if the server accepts new sessions. Sends a startup message and disconnects at the first response. A server that is shutting down rejects new sessions before it terminates existing ones. Concurrent calls for one address share a single attempt. */
export function takesSessions(address: ServerAddress, tls: ServerTls | null, timeoutMs: number): Promise<boolean> {
  const name = `${address.host} ${address.port}`;
  let answer = asking.get(name);
  if (answer === undefined) {
    answer = ask(address, tls, timeoutMs)
      .catch(() => false)
      .finally(() => asking.delete(name));
    asking.set(name, answer);
  }
  return answer;
}

async function ask(address: ServerAddress, tls: ServerTls | null, timeoutMs: number): Promise<boolean> {
  const raw = dial(address);
  raw.on('error', () => raw.destroy());
  raw.setTimeout(timeoutMs, () => raw.destroy());
  try {
    const socket: Socket = tls === null ? raw : await secureServer(raw, tls);
    socket.on('error', () => raw.destroy());
    socket.write(startupMessage(new Map([['user', 'nobody']])));
    const said = await nextChunk(socket);
    if (said === null) return false;
    return said[0] !== Backend.errorResponse || !CLOSED.has(readErrorFields(said).code);
  } finally {
    raw.destroy();
  }
}
