import { once } from 'node:events';
import { createServer, type Server, type Socket } from 'node:net';
import type { ServerAddress } from '@understudy/router';
import { afterEach, describe, expect, it } from 'vitest';
import { ScramVerifierStore } from '../../src/auth/verifier-store.ts';
import { DEFAULT_PROXY_OPTIONS } from '../../src/options.ts';

const ROUTER = { user: 'understudy_router', password: 'secret', database: 'postgres' };

/** Accepts connections and never responds, like a machine that has just become unreachable. */
class SilentServer {
  readonly #server: Server;
  readonly #sockets: Socket[] = [];

  private constructor() {
    this.#server = createServer(socket => this.#sockets.push(socket));
  }

  static async start(): Promise<SilentServer> {
    const silent = new SilentServer();
    silent.#server.listen(0, '127.0.0.1');
    await once(silent.#server, 'listening');
    return silent;
  }

  get address(): ServerAddress {
    const { port } = this.#server.address() as { port: number };
    return { host: '127.0.0.1', port };
  }

  get connected(): Promise<unknown> {
    return this.#sockets.length > 0 ? Promise.resolve() : once(this.#server, 'connection');
  }

  close(): void {
    for (const socket of this.#sockets) socket.destroy();
    this.#server.close();
  }
}

describe('VerifierStore', () => {
  const servers: SilentServer[] = [];
  afterEach(() => {
    for (const server of servers.splice(0)) server.close();
  });

  it('a lookup that is stuck on a lost primary moves to the next server when a new term begins', async () => {
    servers.push(await SilentServer.start(), await SilentServer.start());
    const [lost, next] = servers as [SilentServer, SilentServer];
    const options = { ...DEFAULT_PROXY_OPTIONS, router: ROUTER, connectTimeoutMs: 3_600_000 };
    const verifiers = new ScramVerifierStore(options, () => [lost.address, next.address]);
    const lookup = verifiers.lookup('anna', 'anna');
    await lost.connected;
    verifiers.onTermChange(1);
    await next.connected;
    verifiers.onTermChange(2);
    await expect(lookup).rejects.toThrow('the topology has changed');
  });
});
