// Runs `understudy proxy` in front of servers that it does not manage.

import { join } from 'node:path';
import { UNDERSTUDY_BIN } from '../../test/support/cluster.ts';
import { freePort } from '../../test/support/free-port.ts';
import type { Endpoint } from '../peers/peer.ts';
import { type RunningServer, startServer } from './servers.ts';

export interface StandaloneProxy extends RunningServer {
  readonly endpoint: Endpoint;
}

/** The router logs in with the primary's role, and writes its log into `directory`. */
export async function startStandaloneProxy(
  primary: Endpoint,
  replicas: readonly Endpoint[],
  directory: string,
  bin: string = UNDERSTUDY_BIN,
): Promise<StandaloneProxy> {
  const port = await freePort();
  const servers = [primary, ...replicas].map(server => `${server.host}:${server.port}`).join();
  const args = [bin, 'proxy', '--servers', servers, '--router-user', primary.user, '--port', String(port)];
  const env = { UNDERSTUDY_ROUTER_PASSWORD: primary.password, UNDERSTUDY_PROXY_WORKERS: '1' };
  const server = await startServer(process.execPath, args, port, join(directory, `proxy-${port}.log`), env);
  return { ...server, endpoint: { ...primary, port } };
}
