// A topology source for clusters that Understudy does not manage. It derives the topology by polling each server for its role.

import { type Address, addressName, Discovery, type SelfReport, type Topology } from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import { PatroniWatch } from './patroni-watch.ts';
import type { WatchedTopology } from './ports.ts';
import { ServerWatch, type WatchHost } from './server-watch.ts';

/** Specifies how to find the servers of an unmanaged cluster: from a list of addresses, or from Patroni's REST API. */
export type ServerSource =
  | { readonly kind: 'addresses'; readonly addresses: readonly Address[] }
  | { readonly kind: 'patroni'; readonly apis: readonly Address[] };

/** Maximum time that `start` waits for unresponsive servers. */
const FIRST_ANSWERS_MS = 2_000;

/** Creates a topology source for an unmanaged cluster. Call `start` on it to begin polling. */
export function askedTopology(options: RouterOptions, source: ServerSource): AskedTopology {
  switch (source.kind) {
    case 'addresses':
      return new AskedTopology(options, source.addresses, null);
    case 'patroni':
      return new AskedTopology(options, [], new PatroniWatch(source.apis));
    default:
      return source satisfies never;
  }
}

/** Runs one {@link RolePoller} per server and combines their reports into a topology. */
export class AskedTopology implements WatchedTopology, WatchHost {
  /** Always null: an unmanaged cluster does not announce switchovers. */
  readonly drainingFor: null = null;
  readonly #options: RouterOptions;
  readonly #patroni: PatroniWatch | null;
  readonly #discovery: Discovery = new Discovery([]);
  readonly #watches = new Map<string, ServerWatch>();
  readonly #listeners = new Set<(topology: Topology) => void>();
  readonly #addresses: readonly Address[];
  /** The first poll of each server, which `start` waits for. */
  #first: Promise<void>[] | null = [];

  /** @param patroni Supplies the server addresses if they are not given in `addresses`. */
  constructor(options: RouterOptions, addresses: readonly Address[], patroni: PatroniWatch | null) {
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
    const impatient = new Promise<void>(resolve => setTimeout(resolve, FIRST_ANSWERS_MS).unref());
    await Promise.race([this.#begin(), impatient]);
  }

  async #begin(): Promise<void> {
    if (this.#patroni === null) this.#watch(this.#addresses);
    else await this.#patroni.start(addresses => this.#watch(addresses));
    const first = this.#first ?? [];
    this.#first = null;
    await Promise.all(first);
  }

  /** No-op: polling the servers keeps the view current. */
  confirm(): void {}

  stop(): void {
    this.#patroni?.stop();
    for (const watch of this.#watches.values()) watch.end();
    this.#listeners.clear();
  }

  // ---- Callbacks of the pollers

  get searching(): boolean {
    return this.current().primary.kind === 'absent';
  }

  onReport(id: string, report: SelfReport | null): void {
    if (this.#discovery.report(id, report)) this.#tell();
  }

  #watch(addresses: readonly Address[]): void {
    const wanted = new Map(addresses.map(address => [addressName(address), address]));
    for (const [id, watch] of this.#watches) {
      if (wanted.has(id)) continue;
      watch.end();
      this.#watches.delete(id);
    }
    const changed = this.#discovery.setAddresses(addresses);
    for (const [id, address] of wanted) {
      if (this.#watches.has(id)) continue;
      const watch = new ServerWatch(address, this.#options, this);
      this.#watches.set(id, watch);
      const looking = watch.look();
      this.#first?.push(looking);
    }
    if (changed) this.#tell();
  }

  #tell(): void {
    const topology = this.current();
    for (const listener of this.#listeners) listener(topology);
  }
}
