import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { DEFAULT_FAILOVER_CONFIG } from '@understudy/core/cluster';
import { DEFAULT_PROXY_OPTIONS } from '@understudy/proxy/options';
import { afterEach, describe, expect, it, onTestFinished, vi } from 'vitest';
import type { ChannelEnvelope, IpcLink } from '../../../../store/src/link.ts';
import type { MessageFromProxy, MessageToProxy } from '../../../src/proxy-process/messages.ts';
import { type BoundAddress, bindSocketHandle } from '../../../src/proxy-process/workers/bound-handle.ts';
import { WorkerCoordinator } from '../../../src/proxy-process/workers/coordinator.ts';

/** The supervisor's side of a coordinator whose threads run worker-program.mjs. */
class FakeSupervisor {
  readonly received: MessageFromProxy[] = [];
  readonly exited: Promise<number>;
  port = 0;
  readonly #toCoordinator = new Set<(message: unknown) => void>();
  readonly #waiting = new Set<() => void>();
  readonly #sockets: Socket[] = [];

  constructor(workerCount: number, port = 0, listenFd: number | null = null) {
    let exit = (_code: number): void => undefined;
    this.exited = new Promise(resolve => {
      exit = resolve;
    });
    const link: IpcLink = {
      send: message => {
        const { channel, body } = message as ChannelEnvelope;
        if (channel === 'control') this.received.push(body as MessageFromProxy);
        for (const wake of this.#waiting) wake();
      },
      onMessage: listener => this.#toCoordinator.add(listener),
      onClose: () => undefined,
    };
    const options = { ...DEFAULT_PROXY_OPTIONS, port, router: { user: 'r', password: 'p', database: 'd' } };
    const startMessage = {
      kind: 'begin',
      options,
      listenFd,
      topology: { kind: 'store', failover: DEFAULT_FAILOVER_CONFIG, viewTtlMs: null, membersDirectory: null },
    } as const;
    void new WorkerCoordinator({
      startMessage,
      link,
      workerCount,
      threadModuleUrl: new URL('./worker-program.mjs', import.meta.url),
      exit,
    }).start();
  }

  send(body: MessageToProxy): void {
    for (const listener of this.#toCoordinator) listener({ channel: 'control', body });
  }

  /** Resolves with the first message from the coordinator, past or future, for which `pick` returns a value. */
  async waitFor<T>(pick: (incoming: MessageFromProxy) => T | null): Promise<T> {
    for (;;) {
      for (const incoming of this.received) {
        const found = pick(incoming);
        if (found !== null) return found;
      }
      await new Promise<void>(resolve => {
        const wake = (): void => {
          this.#waiting.delete(wake);
          resolve();
        };
        this.#waiting.add(wake);
      });
    }
  }

  waitForKind(kind: MessageFromProxy['kind']): Promise<MessageFromProxy> {
    return this.waitFor(incoming => (incoming.kind === kind ? incoming : null));
  }

  waitForWarning(text: string): Promise<true> {
    return this.waitFor(incoming => (incoming.kind === 'event' && incoming.event.message.includes(text) ? true : null));
  }

  async listening(): Promise<void> {
    this.port = await this.waitFor(incoming => (incoming.kind === 'listening' ? incoming.port : null));
  }

  /** Connects a client and returns it with the slot of the worker that accepted it. */
  async client(): Promise<{ socket: Socket; slot: number }> {
    const socket = connect(this.port, '127.0.0.1');
    socket.on('error', () => undefined);
    this.#sockets.push(socket);
    const [data] = await once(socket, 'data');
    return { socket, slot: Number(String(data)) };
  }

  async clientOf(slot: number): Promise<Socket> {
    for (;;) {
      const client = await this.client();
      if (client.slot === slot) return client.socket;
    }
  }

  async stop(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    this.send({ kind: 'stop', drainMs: 0 });
    await this.exited;
  }
}

const sendCommand = async (socket: Socket, command: string): Promise<void> => {
  socket.write(`${command}\n`);
  await once(socket, 'data');
};

describe('the coordinator of several workers', () => {
  let supervisor: FakeSupervisor;
  afterEach(() => supervisor.stop());

  it('reports listening once for all workers, on one port', async () => {
    supervisor = new FakeSupervisor(3);
    await supervisor.listening();
    const slots = new Set<number>();
    while (slots.size < 3) slots.add((await supervisor.client()).slot);
    expect(supervisor.received.filter(incoming => incoming.kind === 'listening')).toHaveLength(1);
  });

  it('listens on an inherited socket', async () => {
    const handed = bindSocketHandle('127.0.0.1', 0, 4);
    const at: Partial<BoundAddress> = {};
    handed.getsockname(at);
    supervisor = new FakeSupervisor(2, 0, handed.fd);
    await supervisor.listening();
    expect(supervisor.port).toBe(at.port);
    await supervisor.clientOf(0);
    await supervisor.clientOf(1);
  });

  it('a crashed worker disconnects only its own clients and is restarted', async () => {
    supervisor = new FakeSupervisor(2);
    await supervisor.listening();
    const [doomed, spared] = [await supervisor.clientOf(0), await supervisor.clientOf(1)];
    const ended = once(doomed, 'close');
    doomed.write('crash\n');
    await ended;
    await supervisor.waitForWarning('Worker 1 of the router ended (a defect)');
    await sendCommand(spared, 'still there');
    // The other worker accepts all clients until the restart, after which both do.
    await supervisor.clientOf(1);
    await supervisor.clientOf(0);
    await sendCommand(spared, 'still there');
    await supervisor.waitForWarning('Worker 1 of the router accepts clients again');
  });

  it('a hung worker is reported, ended and restarted', async () => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] });
    onTestFinished(() => void vi.useRealTimers());
    supervisor = new FakeSupervisor(1);
    await supervisor.listening();
    const client = await supervisor.clientOf(0);
    await sendCommand(client, 'hang');
    vi.advanceTimersByTime(20_000);
    supervisor.send({ kind: 'ping' });
    expect(await supervisor.waitForKind('pong')).toMatchObject({ hasUnresponsiveWorker: true });
    vi.advanceTimersByTime(25_000);
    await supervisor.waitForWarning('Worker 1 of the router ended (it did not respond)');
    await sendCommand(await supervisor.clientOf(0), 'still there');
  });

  it('sums the counters of all workers, including exited ones', async () => {
    supervisor = new FakeSupervisor(2);
    await supervisor.listening();
    const doomed = await supervisor.clientOf(0);
    await supervisor.clientOf(1);
    const stats = (writes: number, clients: (n: number) => boolean): Promise<true> =>
      supervisor.waitFor(incoming =>
        incoming.kind === 'stats' && incoming.stats.writes === writes && clients(incoming.stats.clients) ? true : null,
      );
    await stats(2, n => n >= 2);
    doomed.write('crash\n');
    await once(doomed, 'close');
    supervisor.received.splice(0);
    await stats(2, n => n >= 1);
  });

  it('reports drained once all workers have drained', async () => {
    supervisor = new FakeSupervisor(2);
    await supervisor.listening();
    const [first, second] = [await supervisor.clientOf(0), await supervisor.clientOf(1)];
    await sendCommand(first, 'drained');
    expect(supervisor.received.filter(incoming => incoming.kind === 'drained')).toEqual([]);
    await sendCommand(second, 'drained');
    await supervisor.waitForKind('drained');
    expect(supervisor.received.filter(incoming => incoming.kind === 'drained')).toHaveLength(1);
  });

  it('does not wait for a worker that exits during a drain', async () => {
    supervisor = new FakeSupervisor(2);
    await supervisor.listening();
    const [first, second] = [await supervisor.clientOf(0), await supervisor.clientOf(1)];
    await sendCommand(first, 'drained');
    second.write('crash\n');
    await supervisor.waitForKind('drained');
  });

  it('relays a request to the other workers and returns all their responses', async () => {
    supervisor = new FakeSupervisor(3);
    await supervisor.listening();
    await sendCommand(await supervisor.clientOf(1), 'ask postgres');
    await supervisor.waitForWarning('answers 0,20');
  });

  it('omits a worker that exits instead of responding', async () => {
    supervisor = new FakeSupervisor(2);
    await supervisor.listening();
    const [asking, silent] = [await supervisor.clientOf(0), await supervisor.clientOf(1)];
    await sendCommand(asking, 'ask silent');
    silent.write('crash\n');
    await supervisor.waitForWarning('answers ');
  });

  it('divides the connection limits of reloaded options among the workers', async () => {
    supervisor = new FakeSupervisor(2);
    await supervisor.listening();
    supervisor.send({
      kind: 'reload',
      options: { ...DEFAULT_PROXY_OPTIONS, poolSize: 9, router: { user: 'r', password: 'p', database: 'd' } },
    });
    const failed = (message: string): Promise<true> =>
      supervisor.waitFor(incoming => (incoming.kind === 'reload-failed' && incoming.message === message ? true : null));
    await Promise.all([failed('0: 5'), failed('1: 5')]);
  });

  it('reports a port that is in use, and exits', async () => {
    const other = createServer().listen(0, '127.0.0.1');
    await once(other, 'listening');
    supervisor = new FakeSupervisor(2, (other.address() as AddressInfo).port);
    expect(await supervisor.waitForKind('failed')).toMatchObject({ message: expect.stringContaining('EADDRINUSE') });
    expect(await supervisor.exited).toBe(1);
    other.close();
  });
});
