// Starts a primary with replicas and an in-process proxy in front of them. There are no agents: the test sets the
// topology itself.

import { createConnection } from 'node:net';
import { DEFAULT_READ_POLICY, type RoutableServer, type Topology, USAGE_TURNS } from '@understudy/core/routing';
import { cloneServer } from '@understudy/postgres/datadir';
import { ProxyServer } from '@understudy/proxy';
import { DEFAULT_PROXY_OPTIONS, type ProxyOptions } from '@understudy/proxy/options';
import type { RouterEvent, TopologySource } from '@understudy/router';
import pg from 'pg';
import {
  CREDENTIALS,
  copyTemplate,
  createSandbox,
  type Sandbox,
  startPrimary,
  type TestMember,
} from './postgres-fixture.ts';
import { until } from './wait.ts';

// These routers stall whenever the test process does. They would then consider their replicas unresponsive and read
// from the primary. No option controls this timeout, so the default is changed.
Object.assign(DEFAULT_READ_POLICY.balance, { maxSilenceMs: 20_000 });
// Nor may the duration of a test decide whether one of its reads takes a turn on the primary.
Object.assign(USAGE_TURNS, { firstDelayMs: Number.POSITIVE_INFINITY });

/** A topology source that the test updates by hand. */
export class ManualTopology implements TopologySource {
  readonly #listeners = new Set<(topology: Topology) => void>();
  #topology: Topology;

  constructor(topology: Topology) {
    this.#topology = topology;
  }

  current(): Topology {
    return this.#topology;
  }

  subscribe(listener: (topology: Topology) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  set(topology: Topology): void {
    this.#topology = topology;
    for (const listener of this.#listeners) listener(topology);
  }
}

export function toRoutableServer(member: TestMember, timeline = 1): RoutableServer {
  return { id: member.id, host: '127.0.0.1', port: member.spec.settings.port, timeline, weight: 100, zone: null };
}

export function topologyWithPrimary(
  term: number,
  primary: TestMember,
  replicas: readonly TestMember[],
  timeline = 1,
  history: Topology['history'] = [],
): Topology {
  return {
    term,
    primary: { kind: 'open', server: toRoutableServer(primary, timeline) },
    replicas: replicas.map(r => toRoutableServer(r, timeline)),
    history,
  };
}

/** A primary with streaming replicas, and a proxy in front of them. */
export interface ProxyFixture {
  readonly sandbox: Sandbox;
  readonly primary: TestMember;
  readonly replicas: readonly TestMember[];
  readonly topology: ManualTopology;
  readonly proxy: ProxyServer;
  readonly port: number;
  readonly events: RouterEvent[];
  readonly clients: pg.Client[];
  readonly extraProxies: ProxyServer[];
  close(): Promise<void>;
}

export interface RunningCluster {
  readonly sandbox: Sandbox;
  readonly primary: TestMember;
  readonly replicas: readonly TestMember[];
}

/** Enough for several routers, each of which has a few internal connections. */
const MAX_CONNECTIONS = 100;

/**
 * Starts a primary with streaming replicas. `operatorSettings` holds PostgreSQL settings for the primary.
 * `binDirectory` selects an installation other than the embedded one.
 */
export async function startTestCluster(
  replicaCount: number,
  operatorSettings: Readonly<Record<string, string>> = {},
  binDirectory?: string,
): Promise<RunningCluster> {
  const sandbox = await createSandbox(binDirectory === undefined ? 'embedded' : 'system', binDirectory);
  const primary = await sandbox.member('n1', MAX_CONNECTIONS, { operatorSettings });
  await startPrimary(primary);
  const systemId = await primary.server.systemId();
  const addReplica = async (_: unknown, i: number): Promise<TestMember> => {
    const replica = await sandbox.member(`n${i + 2}`, MAX_CONNECTIONS);
    const slotName = `slot_${replica.id}`;
    // With custom settings the replica must be a clone, because only a clone starts with the values that its primary
    // requires.
    if (Object.keys(operatorSettings).length === 0 && (await copyTemplate(replica)))
      await primary.server.ensureSlot(slotName, 20_000);
    else
      await cloneServer(replica.spec, {
        source: { host: '127.0.0.1', port: primary.spec.settings.port },
        systemId,
        slotName,
      });
    await startReplica(primary, replica, 1);
    return replica;
  };
  return { sandbox, primary, replicas: await Promise.all(Array.from({ length: replicaCount }, addReplica)) };
}

export async function startReplica(primary: TestMember, replica: TestMember, term: number): Promise<void> {
  const upstream = {
    host: '127.0.0.1',
    port: primary.spec.settings.port,
    applicationName: `${replica.id}_t${term}`,
    slotName: `slot_${replica.id}`,
  };
  await replica.server.start({ role: 'replica', upstream });
  await replica.server.waitUntilReady(20_000);
  await until(`${replica.id} streams`, async () => {
    const seen = await replica.server.observe(20_000);
    return seen.kind === 'replica' && seen.receiver?.streaming === true;
  });
}

export function testProxyOptions(change: Partial<ProxyOptions>): ProxyOptions {
  return {
    ...DEFAULT_PROXY_OPTIONS,
    port: 0,
    router: { user: 'understudy_router', password: CREDENTIALS.router, database: 'understudy_agent' },
    failureDelayMs: 0,
    // Test machines can be slow, which must not change the server that a read goes to.
    freshWaitMs: 5_000,
    ...change,
  };
}

export async function startProxyFixture(
  replicaCount: number,
  change: Partial<ProxyOptions> = {},
): Promise<ProxyFixture> {
  return await startProxyOn(await startTestCluster(replicaCount), change);
}

/** Starts a proxy in front of the given servers. Closing the fixture also stops the servers. */
export async function startProxyOn(
  { sandbox, primary, replicas }: RunningCluster,
  change: Partial<ProxyOptions>,
): Promise<ProxyFixture> {
  const topology = new ManualTopology(topologyWithPrimary(1, primary, replicas));
  const events: RouterEvent[] = [];
  const proxy = new ProxyServer(testProxyOptions(change), topology, event => events.push(event));
  const { port } = await proxy.start();
  const clients: pg.Client[] = [];
  const extraProxies: ProxyServer[] = [];
  return {
    sandbox,
    primary,
    replicas,
    topology,
    proxy,
    port,
    events,
    clients,
    extraProxies,
    close: async () => {
      await Promise.all(clients.map(connectClient => connectClient.end().catch(() => undefined)));
      await Promise.all(extraProxies.map(other => other.stop()));
      await proxy.stop();
      await sandbox.close();
    },
  };
}

/** Starts another proxy in front of the same servers. It is stopped with the fixture. */
export async function startExtraProxy(fixture: ProxyFixture, change: Partial<ProxyOptions>): Promise<ProxyFixture> {
  const proxy = new ProxyServer(testProxyOptions(change), fixture.topology);
  const { port } = await proxy.start();
  fixture.extraProxies.push(proxy);
  return { ...fixture, proxy, port };
}

/** Connects a client to the proxy. It is closed with the fixture. */
export async function connectClient(fixture: ProxyFixture, config: pg.ClientConfig = {}): Promise<pg.Client> {
  const pgClient = new pg.Client({
    host: '127.0.0.1',
    port: fixture.port,
    user: 'postgres',
    password: CREDENTIALS.superuser,
    database: 'postgres',
    ...config,
  });
  pgClient.on('error', () => undefined);
  await pgClient.connect();
  fixture.clients.push(pgClient);
  return pgClient;
}

/** Sends a cancel request with the client's key. */
export function cancelQuery(client: pg.Client): void {
  const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
  const request = Buffer.alloc(16);
  for (const [i, word] of [16, 80877102, processID, secretKey].entries()) request.writeInt32BE(word, 4 * i);
  createConnection(client.port, client.host).end(request).resume();
}

export const lastRoute = async (pgClient: pg.Client): Promise<string> =>
  String((await pgClient.query('SHOW understudy.last_route')).rows[0]?.['understudy.last_route']);
