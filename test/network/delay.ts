// Puts latency between routers and servers. Clients, agents and replication are not delayed.

import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { delaySocket } from './delay-socket.mjs';

/**
 * Delays the routers that start from now on, in this process and its descendants. Returns the function that ends this.
 * @param rangeMs The range of the random delay in each direction, such as `1-5`. Throws if it has another form.
 */
export function delayRouters(rangeMs: string): () => void {
  const [, min, max] = /^([1-9]\d*)-(\d+)$/.exec(rangeMs) ?? [];
  if (!(Number(min) <= Number(max))) throw new Error(`the delay must be a range such as 1-5, not ${rangeMs}`);
  const { env } = process;
  const nodeOptions = env['NODE_OPTIONS'] ?? '';
  env['NODE_OPTIONS'] = `${nodeOptions} --import ${new URL('delay-socket.mjs', import.meta.url).href}`;
  env['ROUTER_DELAY_MS'] = rangeMs;
  return () => {
    env['NODE_OPTIONS'] = nodeOptions;
    delete env['ROUTER_DELAY_MS'];
  };
}

/** Starts a relay to a local port, which delays each direction. `observe` sees the traffic as the server does. */
export async function startRelay(
  port: number,
  delayMs: number,
  observe?: (fromClient: Socket, fromServer: Socket) => void,
): Promise<{ readonly port: number; close(): void }> {
  const relay = createServer({ noDelay: true }, client => {
    const server = connect({ host: '127.0.0.1', port, noDelay: true });
    delaySocket(client, () => delayMs)
      .pipe(server)
      .pipe(client);
    client.on('error', () => server.destroy());
    server.on('error', () => client.destroy());
    observe?.(client, server);
  });
  await once(relay.listen(0, '127.0.0.1'), 'listening');
  return { port: (relay.address() as AddressInfo).port, close: () => void relay.close() };
}
