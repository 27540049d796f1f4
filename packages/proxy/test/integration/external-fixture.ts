// Servers that Understudy does not manage, with proxies that discover their roles.

import { type ExternalClusterStatus } from '@understudy/core/routing';
import { createPolledTopology, type ServerDiscoveryConfig } from '@understudy/router';
import pg from 'pg';
import { CREDENTIALS, type Sandbox, sql, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import { startTestCluster, testProxyOptions } from '../../../../test/support/proxy-fixture.ts';
import { ROUTER_SETUP_SQL } from '../../../server/src/machine/setup-sql.ts';
import type { ProxyOptions } from '../../src/options.ts';
import { ProxyServer } from '../../src/proxy-server.ts';

export const addressOf = (member: TestMember): { host: string; port: number } => ({
  host: '127.0.0.1',
  port: member.spec.settings.port,
});
export const nameOf = (member: TestMember): string => `127.0.0.1:${member.spec.settings.port}`;

/** An unmanaged primary and its replica, with helpers to start proxies in front of them. */
export class ExternalServers {
  readonly sandbox: Sandbox;
  readonly primary: TestMember;
  readonly replica: TestMember;
  readonly replicas: readonly TestMember[];
  /** Returns the status of the latest proxy. */
  describe!: () => ExternalClusterStatus;
  /** Returns its alarms, one on each line. */
  alarms = (): string =>
    this.describe()
      .alarms.map(({ code, message }) => `${code}: ${message}`)
      .join('\n');
  /** Changes the options of the latest proxy. */
  reload = (_change: Partial<ProxyOptions>): Promise<void> => Promise.resolve();
  readonly #cleanups: (() => Promise<unknown>)[] = [];

  private constructor(sandbox: Sandbox, primary: TestMember, replicas: readonly TestMember[]) {
    this.sandbox = sandbox;
    this.primary = primary;
    this.replica = replicas[0]!;
    this.replicas = replicas;
  }

  static async open(replicaCount = 1): Promise<ExternalServers> {
    const { sandbox, primary, replicas } = await startTestCluster(replicaCount);
    // Only Understudy's own agents grant this. Other servers have the function instead.
    await sql(primary, 'REVOKE ALL ON pg_authid FROM understudy_router', 'understudy_agent');
    await sql(primary, ROUTER_SETUP_SQL.slice(ROUTER_SETUP_SQL.indexOf('CREATE FUNCTION')), 'understudy_agent');
    return new ExternalServers(sandbox, primary, replicas);
  }

  /** Closes the proxies and clients that a test opened. */
  async closeProxies(): Promise<void> {
    for (const close of this.#cleanups.splice(0).reverse()) await close();
  }

  async proxy(change: Partial<ProxyOptions> = {}, source?: ServerDiscoveryConfig): Promise<number> {
    const options = testProxyOptions({ holdTimeoutMs: 120_000, ...change });
    const addresses = [...this.replicas, this.primary].map(addressOf);
    const topology = createPolledTopology(options, source ?? { kind: 'addresses', addresses });
    await topology.start();
    this.describe = () => topology.describeServers(proxy.stats().unusableReplicas);
    const proxy = new ProxyServer(options, topology);
    this.reload = next => proxy.reload(Object.assign(options, next));
    const { port } = await proxy.start();
    this.addCleanup(async () => {
      await proxy.stop();
      topology.stop();
    });
    return port;
  }

  async client(port: number, config: pg.ClientConfig = {}): Promise<pg.Client> {
    const pgClient = new pg.Client({
      host: '127.0.0.1',
      port,
      user: 'postgres',
      password: CREDENTIALS.superuser,
      database: 'postgres',
      ...config,
    });
    pgClient.on('error', () => undefined);
    await pgClient.connect();
    this.addCleanup(() => pgClient.end().catch(() => undefined));
    return pgClient;
  }

  addCleanup(close: () => Promise<unknown>): void {
    this.#cleanups.push(close);
  }
}
