// Starts a primary with replicas and an in-process proxy in front of them. There are no agents: the test sets the topology itself.

import { DEFAULT_READ_POLICY, type RoutableServer, type Topology } from '@understudy/core/routing';
import pg from 'pg';
import { clone } from '../../src/postgres/index.ts';
import { DEFAULT_PROXY_OPTIONS, type ProxyOptions } from '../../src/proxy/options.ts';
import type { RouterEvent, TopologySource } from '@understudy/router/topology/ports';
import { ProxyServer } from '../../src/proxy/proxy-server.ts';
import { type Bench, CREDENTIALS, copyTemplate, eventually, type Member, openBench, startPrimary } from './postgres-fixture.ts';

// These routers stall whenever the test process does. They would then consider their replicas unresponsive and read from the primary. No option controls this timeout, so the default is changed.
Object.assign(DEFAULT_READ_POLICY.balance, { maxSilenceMs: 20_000 });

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

export function routable(member: Member, timeline = 1): RoutableServer {
  return { id: member.id, host: '127.0.0.1', port: member.spec.settings.port, timeline, weight: 100, zone: null };
}

export function openTopology(
  term: number,
  primary: Member,
  replicas: readonly Member[],
  timeline = 1,
  history: Topology['history'] = [],
): Topology {
  return {
    term,
    primary: { kind: 'open', server: routable(primary, timeline) },
    replicas: replicas.map(r => routable(r, timeline)),
    history,
  };
}

/** A primary with streaming replicas, and a proxy in front of them. */
export interface ProxyBench {
  readonly bench: Bench;
  readonly primary: Member;
  readonly replicas: readonly Member[];
  readonly topology: ManualTopology;
  readonly proxy: ProxyServer;
  readonly port: number;
  readonly events: RouterEvent[];
  readonly clients: pg.Client[];
  readonly others: ProxyServer[];
  close(): Promise<void>;
}

export interface OpenCluster {
  readonly bench: Bench;
  readonly primary: Member;
  readonly replicas: readonly Member[];
}

/** Enough for several routers, each of which has a few internal connections. */
const MAX_CONNECTIONS = 100;

/** Starts a primary with streaming replicas. `operator` holds PostgreSQL settings for the primary. */
export async function openCluster(replicaCount: number, operator: Readonly<Record<string, string>> = {}): Promise<OpenCluster> {
  const bench = await openBench('embedded');
  const primary = await bench.member('n1', MAX_CONNECTIONS, { operator });
  await startPrimary(primary);
  const systemId = await primary.server.systemId();
  const addReplica = async (_: unknown, i: number): Promise<Member> => {
    const replica = await bench.member(`n${i + 2}`, MAX_CONNECTIONS);
    const slotName = `slot_${replica.id}`;
    // With custom settings the replica must be a clone, because only a clone starts with the values that its primary requires.
    if (Object.keys(operator).length === 0 && (await copyTemplate(replica))) await primary.server.ensureSlot(slotName, 20_000);
    else await clone(replica.spec, { source: { host: '127.0.0.1', port: primary.spec.settings.port }, systemId, slotName });
    await startReplica(primary, replica, 1);
    return replica;
  };
  return { bench, primary, replicas: await Promise.all(Array.from({ length: replicaCount }, addReplica)) };
}

export async function startReplica(primary: Member, replica: Member, term: number): Promise<void> {
  const upstream = {
    host: '127.0.0.1',
    port: primary.spec.settings.port,
    applicationName: `${replica.id}_t${term}`,
    slotName: `slot_${replica.id}`,
  };
  await replica.server.start({ role: 'replica', upstream });
  await replica.server.waitUntilReady(20_000);
  await eventually(async () => {
    const seen = await replica.server.observe(20_000);
    return seen.kind === 'replica' && seen.receiver?.streaming === true;
  }, `${replica.id} streams`);
}

export function optionsWith(change: Partial<ProxyOptions>): ProxyOptions {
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

export async function openProxyBench(replicaCount: number, change: Partial<ProxyOptions> = {}): Promise<ProxyBench> {
  return await openProxyOn(await openCluster(replicaCount), change);
}

/** Starts a proxy in front of the given servers. Closing the fixture also stops the servers. */
export async function openProxyOn({ bench, primary, replicas }: OpenCluster, change: Partial<ProxyOptions>): Promise<ProxyBench> {
  const topology = new ManualTopology(openTopology(1, primary, replicas));
  const events: RouterEvent[] = [];
  const proxy = new ProxyServer(optionsWith(change), topology, event => events.push(event));
  const { port } = await proxy.start();
  const clients: pg.Client[] = [];
  const others: ProxyServer[] = [];
  return {
    bench,
    primary,
    replicas,
    topology,
    proxy,
    port,
    events,
    clients,
    others,
    close: async () => {
      await Promise.all(clients.map(client => client.end().catch(() => undefined)));
      await Promise.all(others.map(other => other.stop()));
      await proxy.stop();
      await bench.close();
    },
  };
}

/** Starts another proxy in front of the same servers. It is stopped with the fixture. */
export async function secondProxy(on: ProxyBench, change: Partial<ProxyOptions>): Promise<ProxyBench> {
  const proxy = new ProxyServer(optionsWith(change), on.topology);
  const { port } = await proxy.start();
  on.others.push(proxy);
  return { ...on, proxy, port };
}

/** Connects a client to the proxy. It is closed with the fixture. */
export async function client(on: ProxyBench, config: pg.ClientConfig = {}): Promise<pg.Client> {
  const made = new pg.Client({
    host: '127.0.0.1',
    port: on.port,
    user: 'postgres',
    password: CREDENTIALS.superuser,
    database: 'postgres',
    ...config,
  });
  made.on('error', () => undefined);
  await made.connect();
  on.clients.push(made);
  return made;
}

export const lastRoute = async (of: pg.Client): Promise<string> =>
  String((await of.query('SHOW understudy.last_route')).rows[0]?.['understudy.last_route']);
