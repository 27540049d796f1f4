// A TCP relay that delays traffic by DELAY_MS in each direction. Usage: `delay-relay.mjs DELAY_MS OWN_ADDRESS
// PORT=HOST:PORT…`. It listens on each loopback PORT and connects to HOST:PORT from OWN_ADDRESS, by which the firewall
// rules recognize its connections. Prints `ready` once it is listening.
import { connect, createServer } from 'node:net';

/** The sender is paused while more than this is in transit. */
const LIMIT_BYTES = 4 * 1024 * 1024;

const [delay, localAddress, ...routes] = process.argv.slice(2);

function forward(from, to) {
  let bufferedBytes = 0;
  const later = deliver => setTimeout(deliver, Number(delay));
  from.on('data', bytes => {
    bufferedBytes += bytes.length;
    if (bufferedBytes > LIMIT_BYTES) from.pause();
    later(() => {
      bufferedBytes -= bytes.length;
      if (!to.destroyed) to.write(bytes);
      from.resume();
    });
  });
  from.on('end', () => later(() => to.end()));
  from.on('error', () => later(() => to.destroy()));
  from.on('close', () => later(() => to.destroy()));
}

const listening = routes.map(route => {
  const [, port, host, remotePort] = /^(\d+)=([\d.]+):(\d+)$/.exec(route);
  const server = createServer({ noDelay: true, allowHalfOpen: true }, client => {
    const upstream = connect({ host, port: Number(remotePort), localAddress, noDelay: true, allowHalfOpen: true });
    forward(client, upstream);
    forward(upstream, client);
  });
  return new Promise(resolve => server.listen(Number(port), '127.0.0.1', resolve));
});
await Promise.all(listening);
process.stdout.write('ready\n');
