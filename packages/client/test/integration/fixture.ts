// Fixtures for the client's integration tests.

import { CREDENTIALS, type Sandbox, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import { type RunningCluster, startTestCluster } from '../../../../test/support/proxy-fixture.ts';
import { Pool, type PoolConfig, type RouteInfo } from '../../src/index.ts';

/** A plain primary with streaming replicas, not managed by Understudy, and a factory for pools on it. */
export interface ClientBench {
  readonly bench: Sandbox;
  readonly primary: TestMember;
  readonly replicas: readonly TestMember[];
  /** A connection string that lists all servers. */
  readonly url: string;
  pool(config?: PoolConfig): RoutedPool;
  close(): Promise<void>;
}

/** A pool that records the route of each statement. */
export class RoutedPool extends Pool {
  readonly seen: RouteInfo[] = [];

  constructor(config: PoolConfig) {
    super(config);
    this.on('error', () => undefined);
    this.on('route', info => this.seen.push(info));
  }

  get last(): RouteInfo | undefined {
    return this.seen.at(-1);
  }
}

export const addressOf = (member: TestMember): string => `127.0.0.1:${member.spec.settings.port}`;

export async function openClientBench(replicaCount: number): Promise<ClientBench> {
  return clientBenchOn(await startTestCluster(replicaCount));
}

/** Wraps running servers. Closing the result stops them. */
export function clientBenchOn({ sandbox, primary, replicas }: RunningCluster): ClientBench {
  const hosts = [...replicas, primary].map(addressOf).join(',');
  const url = `postgres://postgres:${encodeURIComponent(CREDENTIALS.superuser)}@${hosts}/postgres`;
  const pools: RoutedPool[] = [];
  return {
    bench: sandbox,
    primary,
    replicas,
    url,
    pool: config => {
      // Test machines can be slow, and routing must not depend on that.
      const made = new RoutedPool({ connectionString: url, freshWaitMs: 5_000, max: 5, ...config });
      pools.push(made);
      return made;
    },
    close: async () => {
      await Promise.all(pools.map(pool => (pool.ended ? undefined : pool.end())));
      await sandbox.close();
    },
  };
}
