// Provides the topology of a cluster that Understudy does not manage, by polling each server for its role.

import {
  type Address,
  formatAddress,
  type ServerRoleReport,
  type Topology,
  TopologyDiscovery,
} from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import { PatroniPoller } from './patroni-poller.ts';
import { type RolePollerListener, ServerRolePoller } from './role-poller.ts';
import type { ProxyTopologySource } from './source.ts';

/** Specifies how to find the servers of an unmanaged cluster: from a list of addresses, or from Patroni's REST API. */
export type ServerDiscoveryConfig =
  | { readonly kind: 'addresses'; readonly addresses: readonly Address[] }
  | { readonly kind: 'patroni'; readonly apis: readonly Address[] };

/** Maximum time that `start` waits for unresponsive servers. */
const STARTUP_TIMEOUT_MS = 2_000;

/** Creates a topology source for an unmanaged cluster. Call `start` on it to begin polling. */
export function createPolledTopology(options: RouterOptions, discovery: ServerDiscoveryConfig): PolledTopology {
  switch (discovery.kind) {
    case 'addresses':
      return new PolledTopology(options, discovery.addresses, null);
    case 'patroni':
      return new PolledTopology(options, [], new PatroniPoller(discovery.apis));
    default:
      return discovery satisfies never;
  }
}

/** Runs one {@link ServerRolePoller} per server and combines the pollers' reports into a topology. */
export class PolledTopology implements ProxyTopologySource, RolePollerListener {
  /** Always null: an unmanaged cluster does not announce switchovers. */
  readonly drainingSwitchoverId: null = null;
  readonly #options: RouterOptions;
  readonly #patroni: PatroniPoller | null;
  readonly #discovery: TopologyDiscovery = new TopologyDiscovery([]);
  readonly #pollers = new Map<string, ServerRolePoller>();
  readonly #listeners = new Set<(topology: Topology) => void>();
  readonly #addresses: readonly Address[];
  /** The first poll of each server, which `start` waits for. */
  #initialPolls: Promise<void>[] | null = [];

  /** @param patroni Supplies the server addresses if they are not given in `addresses`. */
  constructor(options: RouterOptions, addresses: readonly Address[], patroni: PatroniPoller | null) {
    this.#options = options;
    this.#patroni = patroni;
    this.#addresses = addresses;
  }

  current(): Topology {
    return this.#discovery.topology;
  }

  subscribe(listener: (topology: Topology) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  async start(): Promise<void> {
    const timeout = new Promise<void>(resolve => setTimeout(resolve, STARTUP_TIMEOUT_MS).unref());
    await Promise.race([this.#startPollers(), timeout]);
  }

  async #startPollers(): Promise<void> {
    if (this.#patroni === null) this.#setAddresses(this.#addresses);
    else await this.#patroni.start(addresses => this.#setAddresses(addresses));
    const initialPolls = this.#initialPolls ?? [];
    this.#initialPolls = null;
    await Promise.all(initialPolls);
  }

  /** Does nothing, because polling the servers keeps the topology current. */
  confirmUpToDate(): void {}

  stop(): void {
    this.#patroni?.stop();
    for (const poller of this.#pollers.values()) poller.end();
    this.#listeners.clear();
  }

  // ---- Callbacks of the pollers

  get isPrimaryMissing(): boolean {
    return this.current().primary.kind === 'absent';
  }

  onReport(id: string, report: ServerRoleReport | null): void {
    if (this.#discovery.recordReport(id, report)) this.#notify();
  }

  #setAddresses(addresses: readonly Address[]): void {
    const addressesById = new Map(addresses.map(address => [formatAddress(address), address]));
    for (const [id, poller] of this.#pollers) {
      if (addressesById.has(id)) continue;
      poller.end();
      this.#pollers.delete(id);
    }
    const changed = this.#discovery.setAddresses(addresses);
    for (const [id, address] of addressesById) {
      if (this.#pollers.has(id)) continue;
      const poller = new ServerRolePoller(address, this.#options, this);
      this.#pollers.set(id, poller);
      const poll = poller.poll();
      this.#initialPolls?.push(poll);
    }
    if (changed) this.#notify();
  }

  #notify(): void {
    const topology = this.current();
    for (const listener of this.#listeners) listener(topology);
  }
}
