import { createServer, type Server } from 'node:net';

/**
 * Below the ports that Linux gives to outgoing connections (32768 and up): one of those could be taken before the server starts that is meant to have it.
 * Above 10080, the last of the ports to which `fetch` and browsers refuse to connect (Fetch Standard, "Port blocking").
 */
const FIRST = 10_088;
const END = 32_000;
/** A cluster's members take the ports that follow their first one. */
const STRIDE = 8;

/** Held until this process ends. */
const held: Server[] = [];

/** A port that is free, with seven behind it, and that no other test gets as long as this process lives. Throws when there is none. */
export async function freePort(): Promise<number> {
  const places = (END - FIRST) / STRIDE;
  for (let i = 0; i < places; i++) {
    const port = FIRST + ((process.pid + i) % places) * STRIDE;
    if (!(await reserve(port))) continue;
    const probe = await listening({ port, host: '127.0.0.1' });
    if (probe === null) continue;
    await new Promise(resolve => probe.close(resolve));
    return port;
  }
  throw new Error(`no port from ${FIRST} to ${END} is free`);
}

/** Linux forgets a socket in its abstract namespace with the process that listens there; elsewhere only the port itself is tried. */
async function reserve(port: number): Promise<boolean> {
  if (process.platform !== 'linux') return true;
  const place = await listening({ path: `\0understudy-test-port-${port}` });
  if (place === null) return false;
  held.push(place.unref());
  return true;
}

function listening(at: { port: number; host: string } | { path: string }): Promise<Server | null> {
  return new Promise(resolve => {
    const server = createServer();
    server.once('error', () => resolve(null));
    server.listen(at, () => resolve(server));
  });
}
