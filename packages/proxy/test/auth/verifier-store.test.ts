import { once } from 'node:events';
import { createServer, type Server, type Socket } from 'node:net';
import type { ServerAddress } from '@understudy/router';
import { afterEach, describe, expect, it } from 'vitest';
import { fixedLookupServers } from '../../../../test/support/lookup-servers.ts';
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

  it('a lookup that is stuck on a lost primary moves to the primary of each new term', async () => {
    servers.push(await SilentServer.start(), await SilentServer.start(), await SilentServer.start());
    const options = { ...DEFAULT_PROXY_OPTIONS, router: ROUTER, connectTimeoutMs: 3_600_000 };
    let term = 0;
    const verifiers = new ScramVerifierStore(options, () => fixedLookupServers(() => [servers[term]!.address]));
    const outcome = verifiers.lookup('anna', 'anna').catch((error: Error) => error.message);
    for (const server of servers) {
      term = servers.indexOf(server);
      verifiers.onTermChange(term);
      expect(await Promise.race([server.connected.then(() => 'connected'), outcome])).toBe('connected');
    }
    servers.at(-1)!.close();
    expect(await outcome).not.toContain('topology');
  });

  it('a lookup in progress tries no further server once the store has ended', async () => {
    servers.push(await SilentServer.start(), await SilentServer.start());
    const options = { ...DEFAULT_PROXY_OPTIONS, router: ROUTER, connectTimeoutMs: 3_600_000 };
    const verifiers = new ScramVerifierStore(options, () =>
      fixedLookupServers(() => servers.map(({ address }) => address)),
    );
    const lookup = verifiers.lookup('anna', 'anna');
    await servers[0]!.connected;
    verifiers.end();
    await expect(lookup).rejects.toThrow('the proxy is stopping');
  });
});
