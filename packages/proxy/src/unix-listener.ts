// The router's Unix socket, which has the name that PostgreSQL's clients expect for the router's port.

import { once } from 'node:events';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { resolve } from 'node:path';
import { mkdir, rm } from '@understudy/os/fs';

/** sockaddr_un holds 104 bytes on macOS and 108 on Linux, including the terminating zero. */
const MAX_PATH_BYTES = 103;

/** Like PostgreSQL's, the socket is open to all accounts that may enter the directory. Rejects if it is in use. */
export async function listenOnUnixSocket(
  directory: string,
  port: number,
  onConnection: (socket: Socket) => void,
): Promise<Server> {
  const path = resolve(directory, `.s.PGSQL.${port}`);
  if (Buffer.byteLength(path) > MAX_PATH_BYTES)
    throw new Error(`the path ${resolve(directory)} is too long for a Unix socket`);
  await mkdir(directory, { recursive: true });
  if (await isLeftOver(path)) await rm(path, { force: true });
  const server = createServer({ pauseOnConnect: true }, onConnection);
  await once(server.listen({ path, backlog: 1024, readableAll: true, writableAll: true }), 'listening');
  return server;
}

/** A router that was killed leaves a socket file on which nobody listens. */
async function isLeftOver(path: string): Promise<boolean> {
  const probe = connect(path);
  return await once(probe, 'connect')
    .then(
      () => false,
      (error: NodeJS.ErrnoException) => error.code === 'ECONNREFUSED',
    )
    .finally(() => probe.destroy());
}
