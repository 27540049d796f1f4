// Counts the sequential exchanges between the router and its servers, as simulated time divided by the network's delay.

import { ProxyServer } from '@understudy/proxy';
import { DEFAULT_PROXY_OPTIONS } from '@understudy/proxy/options';
import pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { sql } from '../support/postgres-fixture.ts';
import {
  ManualTopology,
  type RunningCluster,
  startTestCluster,
  testProxyOptions,
  toRoutableServer,
} from '../support/proxy-fixture.ts';
import { until } from '../support/wait.ts';
import { startRelay } from './delay.ts';
import { measureRoundTrips, OPERATIONS, type Operation, SHOP_LOGIN, SHOP_SCHEMA } from './operations.ts';
import { SimulatedTime } from './simulated-time.ts';

// The fake timers replace only the global functions.
vi.mock('node:timers/promises', async importOriginal => ({
  ...(await importOriginal()),
  setTimeout: (ms: number, value: unknown) => new Promise(resolve => setTimeout(resolve, ms, value)),
}));

/** The most round trips that each operation may take. `--reporter verbose` shows the present counts. */
const LIMITS: Record<keyof typeof OPERATIONS, number> = {
  Read: 1,
  'Read of 20 kB': 1,
  'Read with statement_timeout': 1,
  'Read beside readers': 1,
  'Read beside identical reads': 2,
  'Read beside writers': 2,
  'Read after writing': 1,
  'Connect, read': 2,
  'SET search_path, read': 2,
  INSERT: 1,
  // The BEGIN reaches the primary before the read begins, so that now() is not later than the read.
  'Transaction: read, write': 4,
  'Transaction: read, write, beside writers': 4,
  'Transaction: set_config, read': 2,
  'Transaction: SET LOCAL ROLE, read': 2,
  'Transaction: set_config, read, write': 5,
};

const ROUND_TRIP_MS = 10;
/** A smaller part of a round trip is a short timer or a wait in a queue, and no further exchange. */
const MAX_WAIT = 0.5;
/** The servers also write WAL in real time, which changes the order in which concurrent writers meet the probes. */
const MAX_WAIT_BESIDE_WRITERS = 1;

let cluster: RunningCluster;
let time: SimulatedTime;
/** The primary's comes first. */
const relays: Awaited<ReturnType<typeof startRelay>>[] = [];

beforeAll(async () => {
  cluster = await startTestCluster(1);
  // Replay is then part of a commit, during which the time stands still.
  await sql(cluster.primary, 'ALTER DATABASE postgres SET synchronous_commit = remote_apply');
  await sql(cluster.primary, "ALTER SYSTEM SET synchronous_standby_names = '*'");
  await sql(cluster.primary, 'SELECT pg_reload_conf()');
  await until(
    'a synchronous standby',
    async () => (await sql(cluster.primary, "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"))[0],
  );
  await sql(cluster.primary, SHOP_SCHEMA);
  for (const { port } of [cluster.primary, ...cluster.replicas].map(({ spec }) => spec.settings))
    relays.push(await startRelay(port, ROUND_TRIP_MS / 2, (client, server) => time.watchServer(client, server)));
  time = new SimulatedTime();
});

afterAll(async () => {
  await time.stop();
  for (const relay of relays) relay.close();
  await cluster.sandbox.close();
});

function count(operation: Operation, port: number): Promise<number> {
  const createClient = (user: string): pg.Client => {
    const client = new pg.Client({ ...SHOP_LOGIN, port, user });
    time.watchLogin(client);
    return client;
  };
  return measureRoundTrips(operation, createClient, ROUND_TRIP_MS);
}

function createProxy(): ProxyServer {
  const [server, ...replicas] = [cluster.primary, ...cluster.replicas].map((member, i) => ({
    ...toRoutableServer(member),
    port: relays[i]!.port,
  }));
  const topology = new ManualTopology({ term: 1, primary: { kind: 'open', server: server! }, replicas, history: [] });
  return new ProxyServer(testProxyOptions({ freshWaitMs: DEFAULT_PROXY_OPTIONS.freshWaitMs }), topology);
}

test('a direct connection takes one round trip for each statement, and three for a login', async () => {
  expect(await count(OPERATIONS['Transaction: set_config, read, write'], relays[0]!.port)).toBe(5);
  expect(await count(OPERATIONS['Connect, read'], relays[0]!.port)).toBe(4);
});

test.for(Object.entries(LIMITS))('%s: at most %d round trips', async ([name, limit], { annotate }) => {
  const proxy = createProxy();
  const { port } = await proxy.start();
  onTestFinished(() => proxy.stop());
  const trips = await count(OPERATIONS[name as keyof typeof OPERATIONS], port);
  await annotate(`${trips} round trips`);
  expect(trips).toBeLessThan(limit + (name.endsWith('beside writers') ? MAX_WAIT_BESIDE_WRITERS : MAX_WAIT));
  // Reading on the primary would meet any limit.
  const { n1 = 0, n2 = 0 } = proxy.stats().reads;
  if (name !== 'INSERT') expect(n2).toBeGreaterThan(n1);
});
