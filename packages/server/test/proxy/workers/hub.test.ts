import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { DEFAULT_FAILOVER } from '@understudy/core/cluster';
import { afterEach, describe, expect, it } from 'vitest';
import type { FromProxy, ToProxy } from '../../../src/proxy/messages.ts';
import { DEFAULT_PROXY_OPTIONS } from '../../../src/proxy/options.ts';
import { type BoundAddress, bindHandle } from '../../../src/proxy/workers/bound-handle.ts';
import { WorkerHub } from '../../../src/proxy/workers/hub.ts';
import type { Envelope, Link } from '../../../src/store/link.ts';

/** The supervisor's side of a hub whose threads run worker-program.mjs. */
class Supervised {
  readonly heard: FromProxy[] = [];
  readonly exited: Promise<number>;
  port = 0;
  readonly #toHub = new Set<(message: unknown) => void>();
  readonly #waiting = new Set<() => void>();
  readonly #sockets: Socket[] = [];

  constructor(slots: number, port = 0, listenFd: number | null = null) {
    let exit = (_code: number): void => undefined;
    this.exited = new Promise(resolve => {
      exit = resolve;
    });
    const link: Link = {
      send: message => {
        const { channel, body } = message as Envelope;
        if (channel === 'control') this.heard.push(body as FromProxy);
        for (const wake of this.#waiting) wake();
      },
      onMessage: listener => this.#toHub.add(listener),
      onClose: () => undefined,
    };
    const options = { ...DEFAULT_PROXY_OPTIONS, port, router: { user: 'r', password: 'p', database: 'd' } };
    const begin = { kind: 'begin', options, listenFd, failover: DEFAULT_FAILOVER, viewTtlMs: null, membersDirectory: null } as const;
    void new WorkerHub({ begin, link, slots, program: new URL('./worker-program.mjs', import.meta.url), exit }).start();
  }

  say(body: ToProxy): void {
    for (const listener of this.#toHub) listener({ channel: 'control', body });
  }

  /** Resolves with the first message from the hub, past or future, for which `pick` returns a value. */
  async hears<T>(pick: (said: FromProxy) => T | null): Promise<T> {
    for (;;) {
      for (const said of this.heard) {
        const found = pick(said);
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

  hearsOf(kind: FromProxy['kind']): Promise<FromProxy> {
    return this.hears(said => (said.kind === kind ? said : null));
  }

  hearsWarning(text: string): Promise<true> {
    return this.hears(said => (said.kind === 'event' && said.event.message.includes(text) ? true : null));
  }

  async listening(): Promise<void> {
    this.port = await this.hears(said => (said.kind === 'listening' ? said.port : null));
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
    this.say({ kind: 'stop', drainMs: 0 });
    await this.exited;
  }
}

const tell = async (socket: Socket, what: string): Promise<void> => {
  socket.write(`${what}\n`);
  await once(socket, 'data');
};

describe('the hub of several workers', () => {
  let on: Supervised;
  afterEach(() => on.stop());

  it('reports listening once for all workers, on one port', async () => {
    on = new Supervised(3);
    await on.listening();
    const slots = new Set<number>();
    while (slots.size < 3) slots.add((await on.client()).slot);
    expect(on.heard.filter(said => said.kind === 'listening')).toHaveLength(1);
  });

  it('listens on an inherited socket', async () => {
    const handed = bindHandle('127.0.0.1', 0, 4);
    const at: Partial<BoundAddress> = {};
    handed.getsockname(at);
    on = new Supervised(2, 0, handed.fd);
    await on.listening();
    expect(on.port).toBe(at.port);
    await on.clientOf(0);
    await on.clientOf(1);
  });

  it('a crashed worker disconnects only its own clients and is restarted', async () => {
    on = new Supervised(2);
    await on.listening();
    const [doomed, spared] = [await on.clientOf(0), await on.clientOf(1)];
    const ended = once(doomed, 'close');
    doomed.write('crash\n');
    await ended;
    await on.hearsWarning('Worker 1 of the router ended (a defect)');
    await tell(spared, 'still there');
    // The other worker accepts all clients until the restart, after which both do.
    await on.clientOf(1);
    await on.clientOf(0);
    await tell(spared, 'still there');
  });

  it('sums the counters of all workers, including exited ones', async () => {
    on = new Supervised(2);
    await on.listening();
    const doomed = await on.clientOf(0);
    await on.clientOf(1);
    const stats = (writes: number, clients: (n: number) => boolean): Promise<true> =>
      on.hears(said => (said.kind === 'stats' && said.stats.writes === writes && clients(said.stats.clients) ? true : null));
    await stats(2, n => n >= 2);
    doomed.write('crash\n');
    await once(doomed, 'close');
    on.heard.splice(0);
    await stats(2, n => n >= 1);
  });

  it('reports drained once all workers have drained', async () => {
    on = new Supervised(2);
    await on.listening();
    const [first, second] = [await on.clientOf(0), await on.clientOf(1)];
    await tell(first, 'drained');
    expect(on.heard.filter(said => said.kind === 'drained')).toEqual([]);
    await tell(second, 'drained');
    await on.hearsOf('drained');
    expect(on.heard.filter(said => said.kind === 'drained')).toHaveLength(1);
  });

  it('does not wait for a worker that exits during a drain', async () => {
    on = new Supervised(2);
    await on.listening();
    const [first, second] = [await on.clientOf(0), await on.clientOf(1)];
    await tell(first, 'drained');
    second.write('crash\n');
    await on.hearsOf('drained');
  });

  it('relays a request to the other workers and returns all their responses', async () => {
    on = new Supervised(3);
    await on.listening();
    await tell(await on.clientOf(1), 'ask postgres');
    await on.hearsWarning('answers 0,20');
  });

  it('omits a worker that exits instead of responding', async () => {
    on = new Supervised(2);
    await on.listening();
    const [asking, silent] = [await on.clientOf(0), await on.clientOf(1)];
    await tell(asking, 'ask silent');
    silent.write('crash\n');
    await on.hearsWarning('answers ');
  });

  it('divides the connection limits of reloaded options among the workers', async () => {
    on = new Supervised(2);
    await on.listening();
    on.say({ kind: 'reload', options: { ...DEFAULT_PROXY_OPTIONS, poolSize: 9, router: { user: 'r', password: 'p', database: 'd' } } });
    const failed = (message: string): Promise<true> =>
      on.hears(said => (said.kind === 'reload-failed' && said.message === message ? true : null));
    await Promise.all([failed('0: 5'), failed('1: 5')]);
  });

  it('reports a port that is in use, and exits', async () => {
    const other = createServer().listen(0, '127.0.0.1');
    await once(other, 'listening');
    on = new Supervised(2, (other.address() as AddressInfo).port);
    expect(await on.hearsOf('failed')).toMatchObject({ message: expect.stringContaining('EADDRINUSE') });
    expect(await on.exited).toBe(1);
    other.close();
  });
});
