// Times common operations with a delay between each router and the servers, in multiples of that delay.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { delayRouters, startRelay } from '../../test/network/delay.ts';
import { measureRoundTrips, OPERATIONS, SHOP_LOGIN, SHOP_SCHEMA } from '../../test/network/operations.ts';
import { freePort } from '../../test/support/free-port.ts';
import { BenchCluster } from '../lib/cluster.ts';
import { startStandaloneProxy } from '../lib/standalone-proxy.ts';
import { runPgbouncer } from '../peers/pgbouncer.ts';

/** Long enough that the work of servers and routers is a small part of it. */
export const ROUND_TRIP_MS = 30;
const ONE_WAY_MS = ROUND_TRIP_MS / 2;

export interface RoundTripResult {
  readonly operation: string;
  /** The router of `understudy up`. */
  readonly managed: number;
  /** `understudy proxy --servers`. */
  readonly standalone: number;
  readonly pgbouncer: number;
}

/** Uses a cluster of its own. Rejects if PgBouncer is missing. */
export async function measureAllRoundTrips(): Promise<RoundTripResult[]> {
  const cleanups: (() => unknown)[] = [delayRouters(`${ONE_WAY_MS}-${ONE_WAY_MS}`)];
  try {
    const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-'));
    cleanups.push(() => rmSync(directory, { recursive: true, force: true }));
    chmodSync(directory, 0o755);
    const cluster = await BenchCluster.start({ keptDirectory: null, replicas: 2, postgres: {} });
    cleanups.push(() => cluster.stop());
    const { primary, replicas } = cluster;
    await cluster.query(primary, SHOP_SCHEMA);
    const proxy = await startStandaloneProxy(primary, replicas, directory);
    cleanups.push(proxy.stop);
    const relay = await startRelay(primary.port, ONE_WAY_MS);
    cleanups.push(relay.close);
    const roles = await cluster.query(primary, 'SELECT usename, passwd FROM pg_shadow');
    const secrets = Object.fromEntries(roles.map(Object.values));
    const pgbouncer = await freePort();
    const lines = ['[databases]', `* = host=127.0.0.1 port=${relay.port}`, '[pgbouncer]'];
    cleanups.push((await runPgbouncer(directory, pgbouncer, secrets, lines)).stop);
    return await measureOperations({ managed: cluster.router.port, standalone: proxy.endpoint.port, pgbouncer });
  } finally {
    for (const cleanup of cleanups.reverse()) await cleanup();
  }
}

async function measureOperations(ports: Omit<RoundTripResult, 'operation'>): Promise<RoundTripResult[]> {
  const results: RoundTripResult[] = [];
  for (const [name, operation] of Object.entries(OPERATIONS)) {
    const measure = (port: number) =>
      measureRoundTrips(operation, user => new pg.Client({ ...SHOP_LOGIN, port, user }), ROUND_TRIP_MS);
    results.push({
      operation: name,
      managed: await measure(ports.managed),
      standalone: await measure(ports.standalone),
      pgbouncer: await measure(ports.pgbouncer),
    });
  }
  return results;
}
