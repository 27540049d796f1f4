// The cluster of one ledger run, and the address to which its writers connect.

import pg from 'pg';
import { withAddress } from '../apps/measure.ts';
import { primaryOf, type TestCluster } from '../support/cluster.ts';
import { expectSuccess } from '../support/program.ts';
import { isSettled } from '../support/settled.ts';

/** Through a router with default settings, through one that replays no transaction, or without a router. */
export const ROUTES = ['replay', 'no-replay', 'direct'] as const;
export type Route = (typeof ROUTES)[number];

export class Servers {
  readonly cluster: TestCluster;
  readonly route: Route;
  /** While this is set, new connections go to that proxy instead of the cluster's router. */
  proxyPort: number | null = null;
  #primaryPort = 0;
  readonly #pools = new Map<string, pg.Pool>();

  constructor(cluster: TestCluster, route: Route) {
    this.cluster = cluster;
    this.route = route;
  }

  get port(): number {
    return this.route === 'direct' ? this.#primaryPort : (this.proxyPort ?? this.cluster.port);
  }

  /** Returns the superuser's URL of a database on the primary. */
  primaryUrl(database = 'postgres'): string {
    return withAddress(this.cluster.url, { port: String(this.#primaryPort), pathname: database });
  }

  async query(sql: string, database = 'postgres'): Promise<Record<string, string>[]> {
    if (!this.#pools.has(database)) {
      const pool = new pg.Pool({ connectionString: this.primaryUrl(database), max: 1, allowExitOnIdle: true });
      this.#pools.set(
        database,
        pool.on('error', () => undefined),
      );
    }
    return (await this.#pools.get(database)!.query(sql)).rows;
  }

  async command(...args: string[]): Promise<void> {
    expectSuccess(await this.cluster.command(...args));
  }

  /** Waits for a healthy cluster, and turns to its primary. */
  async settle(): Promise<void> {
    this.#primaryPort = primaryOf(await this.cluster.waitForStatus('a settled cluster', isSettled)).port;
    for (const pool of this.#pools.values()) void pool.end();
    this.#pools.clear();
  }
}
