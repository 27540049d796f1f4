// Hands out TCP ports that do not collide between concurrently running test processes, for servers whose port must be
// known before they start.

import { createServer, type Server } from 'node:net';
import { ANY_PORT_RANGE } from '../../packages/server/src/cluster-dir/ports.ts';

/**
 * The range ends where that of a cluster with port 0 begins, because such a cluster ignores these reservations. It
 * begins above 10080, the highest port that `fetch` and browsers refuse to connect to (Fetch Standard, "Port
 * blocking").
 */
const FIRST = 10_088;
const [END] = ANY_PORT_RANGE;
/** Ports are reserved in blocks, because a cluster's members use consecutive ports. */
const STRIDE = 8;

const reservations: Server[] = [];

/** Ends this process's reservations. */
export function releasePorts(): void {
  for (const reservation of reservations.splice(0)) reservation.close();
}

/**
 * Returns a free port. It and the seven ports after it are reserved against other tests until `releasePorts` or the
 * end of this process. Throws if none is free.
 */
export async function freePort(): Promise<number> {
  const slots = (END - FIRST) / STRIDE;
  for (let i = 0; i < slots; i++) {
    const port = FIRST + ((process.pid + i) % slots) * STRIDE;
    if (!(await reserve(port))) continue;
    const probe = await tryListen({ port, host: '127.0.0.1' });
    if (probe === null) continue;
    await new Promise(resolve => probe.close(resolve));
    return port;
  }
  throw new Error(`no port from ${FIRST} to ${END} is free`);
}

/**
 * Reserves a port with a socket in Linux's abstract namespace, which disappears when the process exits. On other
 * systems nothing is reserved, and only the port itself is checked.
 */
async function reserve(port: number): Promise<boolean> {
  if (process.platform !== 'linux') return true;
  const reservation = await tryListen({ path: `\0understudy-test-port-${port}` });
  if (reservation === null) return false;
  reservations.push(reservation.unref());
  return true;
}

function tryListen(address: { port: number; host: string } | { path: string }): Promise<Server | null> {
  return new Promise(resolve => {
    const server = createServer();
    server.once('error', () => resolve(null));
    server.listen(address, () => resolve(server));
  });
}
