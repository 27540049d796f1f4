// Provides the topology of a cluster that Understudy does not manage, by querying its addresses and servers.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  type Address,
  type ExternalClusterStatus,
  formatAddress,
  type ReachedServers,
  type TimedReport,
  type Topology,
  TopologyDiscovery,
} from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { wrongServerListeners } from '../backend/identity.ts';
import { isLoginRevoked } from '../backend/login.ts';
import { TlsRefused } from '../backend/tls.ts';
import type { RouterOptions } from '../options.ts';
import { AddressSurveyor, type AddressSurveyorOwner } from './address-surveyor.ts';
import { type PatroniConfig, PatroniPoller } from './patroni-poller.ts';
import {
  fetchRoleReport,
  NO_PRIMARY_POLL_INTERVAL_MS,
  type RolePollerListener,
  ServerRolePoller,
} from './role-poller.ts';
import type { ProxyTopologySource } from './source.ts';

/** Specifies how to find the servers of an unmanaged cluster: from a list of addresses, or from Patroni's REST API. */
export type ServerDiscoveryConfig =
  | { readonly kind: 'addresses'; readonly addresses: readonly Address[] }
  | ({ readonly kind: 'patroni' } & PatroniConfig);

/** Maximum time that `start` waits for unresponsive servers. */
const STARTUP_TIMEOUT_MS = 2_000;
/** `start` also waits this many polls for evidence that the replicas follow the primary. */
const MAX_STARTUP_POLLS = 8;

/** Creates a topology source for an unmanaged cluster. Call `start` on it to begin polling. */
export function createPolledTopology(options: RouterOptions, discovery: ServerDiscoveryConfig): PolledTopology {
  return new PolledTopology(options, discovery);
}

/**
 * Runs one {@link AddressSurveyor} per address and one {@link ServerRolePoller} per server, and combines their results
 * into a topology.
 */
export class PolledTopology implements ProxyTopologySource, RolePollerListener, AddressSurveyorOwner {
  /** Always null: an unmanaged cluster does not announce switchovers. */
  readonly drainingSwitchoverId: null = null;
  readonly discovery: TopologyDiscovery = new TopologyDiscovery();
  unsettledAtMs: number = Number.NEGATIVE_INFINITY;
  readonly #options: RouterOptions;
  readonly #patroni: PatroniPoller | null;
  /** By address. */
  readonly #surveyors = new Map<string, AddressSurveyor>();
  /** By run. */
  readonly #pollers = new Map<string, ServerRolePoller>();
  readonly #listeners = new Set<(topology: Topology) => void>();
  readonly #addresses: readonly Address[];
  #topology: Topology = this.discovery.topology;
  #writableCount = 0;
  #hasStopped = false;

  constructor(options: RouterOptions, config: ServerDiscoveryConfig) {
    this.#options = options;
    this.#patroni = config.kind === 'patroni' ? new PatroniPoller(config) : null;
    this.#addresses = config.kind === 'addresses' ? config.addresses : [];
  }

  current(): Topology {
    return this.#topology;
  }

  describeServers(unusableReplicas?: Readonly<Record<string, string>>): ExternalClusterStatus {
    const status = this.discovery.describe(unusableReplicas);
    if (!this.#patroni?.failure) return status;
    const message = `Patroni cannot be reached, so the proxy keeps its last list of members: ${this.#patroni.failure}.`;
    return { ...status, alarms: [...status.alarms, { code: 'address-unreachable', member: 'Patroni', message }] };
  }

  subscribe(listener: (topology: Topology) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  async start(): Promise<void> {
    wrongServerListeners.add(this.#onWrongServer);
    if (this.#patroni === null) return await this.#setAddresses(this.#addresses);
    let surveys = Promise.resolve();
    await withStartupTimeout(this.#patroni.start(addresses => (surveys = this.#setAddresses(addresses))));
    await surveys;
  }

  /** Does nothing, because polling the servers keeps the topology current. */
  confirmUpToDate(): void {}

  stop(): void {
    this.#hasStopped = true;
    wrongServerListeners.delete(this.#onWrongServer);
    this.#patroni?.stop();
    for (const each of [...this.#surveyors.values(), ...this.#pollers.values()]) each.end();
    this.#listeners.clear();
  }

  // ---- Callbacks of the surveyors and pollers

  get isPrimaryMissing(): boolean {
    return this.#topology.primary.kind === 'absent';
  }

  get needsQuickPolls(): boolean {
    return this.isPrimaryMissing || this.discovery.hasPendingReplica;
  }

  async onSighting(address: string, run: string, connection: BackendConnection): Promise<void> {
    let isPolled = false;
    try {
      const refused = this.#pollers.get(run)?.refusedFunctions ?? null;
      const report = await fetchRoleReport(connection, refused, this.#options.connectTimeoutMs);
      this.discovery.recordSighting(address, run, connection.socket.remoteAddress ?? null, report);
      const server = this.discovery.findServer(run);
      isPolled = server !== null && !this.#pollers.has(run) && !this.#hasStopped;
      if (isPolled) this.#pollers.set(run, new ServerRolePoller(server!, connection, report, this.#options, this));
      this.#publish();
    } finally {
      if (!isPolled) connection.end();
    }
  }

  onSurvey(address: string, reached: ReachedServers): void {
    this.discovery.recordSurvey(address, reached);
    this.#publish();
  }

  onSurveyFailed(address: string, error: NodeJS.ErrnoException): void {
    this.discovery.recordFailure(
      address,
      error.message || String(error.code),
      isLoginRevoked(error) || error instanceof TlsRefused,
    );
    this.#publish();
  }

  onReport(run: string, report: TimedReport | null): void {
    this.discovery.recordReport(run, report);
    this.#publish();
  }

  readonly #onWrongServer = (address: Address): void => this.#surveyors.get(formatAddress(address))?.request();

  async #setAddresses(addresses: readonly Address[]): Promise<void> {
    const byKey = new Map(addresses.map(address => [formatAddress(address), address]));
    for (const [key, surveyor] of this.#surveyors) {
      if (byKey.has(key)) continue;
      surveyor.end();
      this.#surveyors.delete(key);
    }
    this.discovery.setAddresses(addresses);
    this.#publish();
    const surveys = [...byKey].map(([key, address]) => {
      if (this.#surveyors.has(key)) return undefined;
      const surveyor = new AddressSurveyor(address, this.#options, this);
      this.#surveyors.set(key, surveyor);
      return surveyor.survey();
    });
    await withStartupTimeout(Promise.all(surveys));
    this.discovery.finishStartup();
    this.#publish();
    for (let i = 0; i < MAX_STARTUP_POLLS && this.discovery.hasPendingReplica; i++)
      await sleep(NO_PRIMARY_POLL_INTERVAL_MS);
  }

  /** Applies what the discovery has concluded. A name may move when a server is gone or has been promoted. */
  #publish(): void {
    const [previous, topology] = [this.#topology, this.discovery.topology];
    this.#topology = topology;
    const { writableCount } = this.discovery;
    let needsSurveys = previous.term > 0 && (topology.term !== previous.term || writableCount !== this.#writableCount);
    this.#writableCount = writableCount;
    if (needsSurveys) this.unsettledAtMs = performance.now();
    for (const [run, poller] of this.#pollers) {
      const server = this.discovery.findServer(run);
      if (server !== null) poller.setRoute(server);
      else {
        poller.end();
        this.#pollers.delete(run);
        needsSurveys = true;
      }
    }
    // A replica's last report before its promotion shows which commits it has.
    if (previous.primary.kind === 'open' && this.isPrimaryMissing)
      for (const poller of this.#pollers.values()) poller.request();
    if (needsSurveys) for (const surveyor of this.#surveyors.values()) surveyor.request();
    if (topology !== previous) for (const listener of this.#listeners) listener(topology);
  }
}

const withStartupTimeout = (work: Promise<unknown>): Promise<unknown> =>
  Promise.race([work, new Promise(resolve => setTimeout(resolve, STARTUP_TIMEOUT_MS).unref())]);
