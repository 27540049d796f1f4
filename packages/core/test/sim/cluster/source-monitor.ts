// Simulates how a member of a standby cluster observes the source cluster.

import type { MemberId, SourceClusterReport, WalPosition } from '../../../src/cluster/index.ts';
import { findNewerSourcePosition, type ObservedSourceCluster } from '../../../src/failover/index.ts';
import type { SimWorld } from '../world.ts';
import type { SimAgent } from './agent.ts';

const OBSERVE_INTERVAL_MS = 500;

/** Returns the servers of the other region that answer the member `from`. */
export function observePeer({ peer, network }: SimWorld, from: MemberId): ObservedSourceCluster {
  const servers = Object.values(peer!.store.state.members).flatMap(({ id, host, port }) => {
    const server = peer!.servers.get(id)!;
    const { role, timeline, history, flushed } = server;
    if (!server.alive || server.shuttingDown || !network.isConnected(from, id)) return [];
    return [{ host, port, role, timeline, history, lsn: server.lsnAt(flushed), slotLsn: null }];
  });
  return { systemId: peer!.store.state.systemId, servers, faults: [] };
}

export class SimSourceMonitor {
  readonly #agent: SimAgent;
  observation: ObservedSourceCluster | null = null;
  #observedAtMs = Number.NEGATIVE_INFINITY;
  #primarySeenAtMs = Number.NEGATIVE_INFINITY;
  #newest: WalPosition | null = null;

  constructor(agent: SimAgent) {
    this.#agent = agent;
  }

  observeIfDue(): void {
    const { world, id } = this.#agent;
    if (world.now - this.#observedAtMs < OBSERVE_INTERVAL_MS) return;
    this.observation = observePeer(world, id);
    this.#observedAtMs = world.now;
    this.#newest = findNewerSourcePosition(this.#newest, this.observation.servers) ?? this.#newest;
    if (this.observation.servers.some(({ role }) => role === 'primary')) this.#primarySeenAtMs = world.now;
  }

  get report(): SourceClusterReport {
    const { world, postgres } = this.#agent;
    return {
      servers: this.observation?.servers ?? [],
      faults: [],
      ageMs: world.now - this.#observedAtMs,
      newest: this.#newest && { ...this.#newest, ageMs: 0 },
      primarySeenMs: world.now - this.#primarySeenAtMs,
      endsWithShutdown: postgres.wal[postgres.flushed - 1]?.kind === 'shutdown',
    };
  }
}
