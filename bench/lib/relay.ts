// A TCP relay that simulates network latency: `relay.ts TARGET_PORT DELAY_MS`. Each direction gets half the delay. The
// relay prints its port on the first line, and runs as a separate process so that its work does not count as the
// benchmark's.

import type { AddressInfo } from 'node:net';
import { connect, createServer, type Socket } from 'node:net';

interface DelayedChunk {
  readonly dueMs: number;
  readonly to: Socket;
  readonly bytes: Buffer | null;
}

/** Node's timers have millisecond resolution. Shorter waits block in steps of this length. */
const STEP_MS = 0.1;
const sleeper = new Int32Array(new SharedArrayBuffer(4));

const [target, delay] = process.argv.slice(2).map(Number) as [number, number];
const queue: DelayedChunk[] = [];
let first = 0;
let delivering = false;

function send(to: Socket, bytes: Buffer | null): void {
  queue.push({ dueMs: performance.now() + delay / 2, to, bytes });
  if (delivering) return;
  delivering = true;
  setImmediate(deliver);
}

/** Delivers the chunks that are due, in order of arrival. */
function deliver(): void {
  const now = performance.now();
  let next = queue[first];
  while (next !== undefined && next.dueMs <= now) {
    if (next.bytes === null) next.to.end();
    else next.to.write(next.bytes);
    first += 1;
    next = queue[first];
  }
  if (next === undefined) {
    queue.length = 0;
    first = 0;
    delivering = false;
    return;
  }
  if (first > 1024) {
    queue.splice(0, first);
    first = 0;
  }
  const remainingMs = next.dueMs - performance.now();
  if (remainingMs > 2) {
    setTimeout(deliver, Math.floor(remainingMs) - 1);
    return;
  }
  if (remainingMs > 0) Atomics.wait(sleeper, 0, 0, Math.min(remainingMs, STEP_MS));
  setImmediate(deliver);
}

function forward(from: Socket, to: Socket): void {
  from.on('data', bytes => send(to, bytes as Buffer));
  from.on('end', () => send(to, null));
  from.on('error', () => to.destroy());
  from.on('close', () => send(to, null));
}

const server = createServer({ noDelay: true }, client => {
  const upstream = connect({ host: '127.0.0.1', port: target, noDelay: true });
  forward(client, upstream);
  forward(upstream, client);
});
server.listen(0, '127.0.0.1', () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
