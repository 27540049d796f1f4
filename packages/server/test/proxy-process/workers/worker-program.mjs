// A fake worker for the coordinator's tests. It listens on the given descriptor, sends its index to each client, and
// executes the commands that clients send.

import { createServer } from 'node:net';
import { parentPort, workerData } from 'node:worker_threads';

const { workerIndex, listenFd } = workerData;
// oxlint-disable-next-line unicorn/require-post-message-target-origin -- a port between threads, not a window
const send = (channel, body) => parentPort.postMessage({ channel, body });
let clients = 0;

parentPort.on('message', ({ channel, body }) => {
  if (channel === 'control' && body.kind === 'stop') process.exit(0);
  if (channel === 'control' && body.kind === 'ping') send('control', { kind: 'pong', task: null });
  if (channel === 'control' && body.kind === 'reload')
    send('control', { kind: 'reload-failed', message: `${workerIndex}: ${body.options.poolSize}` });
  if (channel === 'peers' && body.kind === 'peer-request') {
    if (body.request.user === 'silent') return;
    send('peers', { kind: 'response', id: body.id, response: { kind: 'role', clients: workerIndex * 10 } });
  }
  if (channel === 'peers' && body.kind === 'responses') {
    const counts = body.responses.map(answer => answer.clients).sort((a, b) => a - b);
    send('control', { kind: 'event', event: { kind: 'router-warning', message: `answers ${counts}` } });
  }
});

const server = createServer(socket => {
  clients += 1;
  const stats = {
    clients,
    held: 0,
    writes: 1,
    reads: { n2: 1 },
    laneReads: 0,
    lanes: 0,
    sharedReads: 0,
    readRoutes: { total: {}, recent: {} },
    retries: {},
    refusedLogins: 0,
    cancels: 0,
    sessions: { active: 1, idle: 0, inTransaction: 0, pinned: 0 },
    pools: [],
    tenants: [],
    prepared: { sent: 0, reused: 0 },
    answers: {},
    waits: {},
    holds: { counts: [], sumMs: 0 },
    holdFailures: {},
    listening: null,
  };
  send('control', { kind: 'stats', stats });
  socket.on('error', () => undefined);
  socket.write(`${workerIndex}\n`);
  socket.on('data', data => {
    const command = String(data).trim();
    if (command === 'crash') throw new Error('a defect');
    if (command === 'drained') send('control', { kind: 'drained', intentId: 'i1' });
    if (command.startsWith('ask '))
      send('peers', { kind: 'request', id: 7, workerIndex: null, request: { kind: 'role', user: command.slice(4) } });
    socket.write('done\n');
    if (command === 'hang') for (;;);
  });
});
server.listen({ fd: listenFd }, () => {
  const { address, port } = server.address();
  send('control', { kind: 'listening', host: address, port, task: null });
});
