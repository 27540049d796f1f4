// Maintains the topology of an externally managed cluster as reports from its servers arrive.

import { type Address, formatAddress } from '../address.ts';
import type { Topology } from '../topology.ts';
import { inferTopology, type ServerRoleReport, TOPOLOGY_BEFORE_DISCOVERY } from './infer-topology.ts';

/**
 * Holds the latest report of each server in an externally managed cluster, and the topology inferred from them. The
 * caller polls the servers and passes in the results.
 */
export class TopologyDiscovery {
  readonly #reports: Map<string, ServerRoleReport | null> = new Map();
  /** Each server's next transaction ID when it was last seen as a replica. After a promotion it assigns none below. */
  readonly #nextXidAsReplica: Map<string, string> = new Map();
  #addresses: readonly Address[];
  #topology: Topology = TOPOLOGY_BEFORE_DISCOVERY;

  constructor(addresses: readonly Address[]) {
    this.#addresses = addresses;
  }

  get topology(): Topology {
    return this.#topology;
  }

  /** Records a server's report, or null if the server is unreachable. Returns true if the topology changed. */
  recordReport(id: string, report: ServerRoleReport | null): boolean {
    this.#reports.set(id, report);
    if (report?.role === 'replica' && report.nextXid !== undefined) this.#nextXidAsReplica.set(id, report.nextXid);
    return this.#updateTopology();
  }

  /** Replaces the list of servers. Returns true if the topology changed. */
  setAddresses(addresses: readonly Address[]): boolean {
    this.#addresses = addresses;
    const ids = new Set(addresses.map(formatAddress));
    for (const byId of [this.#reports, this.#nextXidAsReplica])
      for (const id of byId.keys()) if (!ids.has(id)) byId.delete(id);
    return this.#updateTopology();
  }

  #updateTopology(): boolean {
    const servers = this.#addresses.map(address => {
      const id = formatAddress(address);
      return { id, ...address, report: this.#reports.get(id) ?? null };
    });
    const inferred = inferTopology(servers, this.#topology);
    const { primary } = inferred;
    const firstOpenXid = primary.kind === 'open' ? this.#nextXidAsReplica.get(primary.server.id) : undefined;
    const topology = firstOpenXid === undefined ? inferred : { ...inferred, firstOpenXid };
    if (getTopologyComparisonKey(topology) === getTopologyComparisonKey(this.#topology)) return false;
    this.#topology = topology;
    return true;
  }
}

/** Serializes a topology so that two topologies can be compared for equality. */
export function getTopologyComparisonKey(topology: Topology): string {
  return JSON.stringify(topology, (_key, value: unknown) => (typeof value === 'bigint' ? String(value) : value));
}
