// A Node.js process that only copies bytes between each client and the primary. It shows the runtime's own cost.

import { join } from 'node:path';
import { freePort } from '../../test/support/free-port.ts';
import { startServer } from '../lib/servers.ts';
import type { Peer, PeerConfig } from './peer.ts';

export async function startBareRelay({ primary, directory }: PeerConfig): Promise<Peer> {
  const [host, port] = ['127.0.0.1', await freePort()];
  const program = `net.createServer({ noDelay: true }, client => {
    const server = net.connect({ host: '${primary.host}', port: ${primary.port}, noDelay: true });
    stream.pipeline(client, server, client, () => {});
  }).listen(${port}, '${host}')`;
  const server = await startServer(process.execPath, ['-e', program], port, join(directory, 'relay.log'));
  return {
    name: 'relay',
    version: process.version,
    endpoint: () => ({ ...primary, host, port }),
    pids: () => [server.pid],
    stop: server.stop,
  };
}
