// A router whose limits a scenario can set. It runs in the tester's process, because most limits are not settings.

import type { RoutableServer } from '@understudy/core/routing';
import { ProxyServer } from '@understudy/proxy';
import type { ProxyOptions } from '@understudy/proxy/options';
import { ManualTopology, testProxyOptions } from '../support/proxy-fixture.ts';
import type { RouterLimits } from './scenario.ts';

export class LimitedRouter {
  readonly #options: ProxyOptions;
  readonly #proxy: ProxyServer;
  port = 0;

  /** @param password That of the router's own role. */
  constructor(primaryPort: number, replicaPorts: readonly number[], password: string) {
    const toServer = (port: number): RoutableServer => ({
      id: `at${port}`,
      host: '127.0.0.1',
      port,
      timeline: 1,
      weight: 100,
      zone: null,
    });
    const defaults = testProxyOptions({ freshWaitMs: 2, readsInTransactions: 'all' });
    this.#options = { ...defaults, router: { ...defaults.router, password } };
    const primary = { kind: 'open', server: toServer(primaryPort) } as const;
    const topology = new ManualTopology({ term: 1, primary, replicas: replicaPorts.map(toServer), history: [] });
    this.#proxy = new ProxyServer(this.#options, topology, event => {
      if (event.kind === 'warning' && event.message.includes('internal error'))
        process.stderr.write(`${event.message}\n`);
    });
  }

  async start(): Promise<void> {
    this.port = (await this.#proxy.start()).port;
  }

  /** The other limits return to their defaults. */
  setLimits(limits: RouterLimits): Promise<void> {
    return this.#proxy.reload({ ...this.#options, ...limits });
  }

  stop(): Promise<void> {
    return this.#proxy.stop();
  }
}
