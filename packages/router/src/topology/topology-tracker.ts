// Keeps the router's current topology. While there is no usable primary, requests are held here: they wait for the next
// topology.

import { performance } from 'node:perf_hooks';
import { type Topology, XidBoundaryHistory } from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import type { RouterEvent, TopologySource } from './source.ts';

/**
 * Subscribes to a topology source and wakes the waiting requests on every change. Emits `held` when requests start to
 * wait for a primary, `released` when they can continue, and `switched` when the primary has changed.
 */
export class TopologyTracker {
  readonly #onEvent: (event: RouterEvent) => void;
  readonly #options: Pick<RouterOptions, 'maxHeld'>;
  readonly #heldRequests = new Set<() => void>();
  readonly #unsubscribe: () => void;
  readonly #onChange: (topology: Topology) => void;
  /** The first unused transaction ID at each recent promotion or restart. Needed to resolve in-doubt commits. */
  readonly xidBoundaries: XidBoundaryHistory = new XidBoundaryHistory();
  /** See `TopologySource.checkExpiry`. Call this before a client's input is processed. */
  readonly checkExpiry: TopologySource['checkExpiry'];
  topology: Topology;
  #heldSinceMs: number | null = null;
  /**
   * The term of the last primary that accepted writes, or 0 if there has been none. A term is a number that increases
   * with each change of primary.
   */
  #lastWritableTerm = 0;

  constructor(
    source: TopologySource,
    options: Pick<RouterOptions, 'maxHeld'>,
    onChange: (topology: Topology) => void,
    onEvent: (event: RouterEvent) => void,
  ) {
    this.#options = options;
    this.#onChange = onChange;
    this.#onEvent = onEvent;
    this.checkExpiry = source.checkExpiry;
    this.topology = source.current();
    this.xidBoundaries.record(this.topology);
    this.#emitIfPrimaryChanged(this.topology);
    this.#unsubscribe = source.subscribe(topology => this.#onTopology(topology));
  }

  get lastWritableTerm(): number {
    return this.#lastWritableTerm;
  }

  get heldCount(): number {
    return this.#heldRequests.size;
  }

  /** Explains why requests cannot be sent to a primary. */
  get noPrimaryReason(): string {
    const { primary } = this.topology;
    switch (primary.kind) {
      case 'absent':
        return primary.reason;
      case 'unconfirmed':
        return this.topology.isStale
          ? `neither etcd nor a commit on ${primary.server.id} confirms that ${primary.server.id} is still the primary`
          : `the primary ${primary.server.id} is waiting for a synchronous standby to catch up`;
      case 'draining':
        return `a switchover from ${primary.server.id} is under way`;
      case 'open':
        return `the primary ${primary.server.id} does not answer`;
    }
  }

  /** True if fewer than `maxHeld` statements are waiting. */
  get canHoldMore(): boolean {
    return this.#heldRequests.size < this.#options.maxHeld;
  }

  /**
   * Holds a request. `finished` resolves at the next topology change, after the timeout, or when `cancel` is called.
   */
  waitForNextTopology(timeoutMs: number): { readonly finished: Promise<void>; readonly cancel: () => void } {
    if (this.#heldSinceMs === null) {
      this.#heldSinceMs = performance.now();
      this.#onEvent({ kind: 'held', reason: this.noPrimaryReason });
    }
    let cancel = (): void => undefined;
    const finished = new Promise<void>(resolve => {
      const done = (): void => {
        clearTimeout(timer);
        this.#heldRequests.delete(done);
        resolve();
      };
      const timer = setTimeout(done, timeoutMs);
      this.#heldRequests.add(done);
      cancel = done;
    });
    return { finished, cancel };
  }

  stop(): void {
    this.#unsubscribe();
    this.wakeHeldRequests();
  }

  /** Has every held request dispatched again. */
  wakeHeldRequests(): void {
    for (const done of this.#heldRequests) done();
  }

  /** Emits `released` if requests have waited, and the primary is open. */
  endHold(): void {
    if (this.topology.primary.kind !== 'open' || this.#heldSinceMs === null) return;
    this.#onEvent({ kind: 'released', heldMs: performance.now() - this.#heldSinceMs });
    this.#heldSinceMs = null;
  }

  #onTopology(topology: Topology): void {
    this.topology = topology;
    this.xidBoundaries.record(topology);
    this.#emitIfPrimaryChanged(topology);
    this.endHold();
    this.#onChange(topology);
    this.wakeHeldRequests();
  }

  /**
   * Emits `switched` when the primary of a new term starts to accept writes. That can be later than when the server
   * first appears as the primary in the topology. No event is emitted for the first primary that the router sees.
   */
  #emitIfPrimaryChanged({ primary, term }: Topology): void {
    if (primary.kind !== 'open' || term <= this.#lastWritableTerm) return;
    if (this.#lastWritableTerm > 0) this.#onEvent({ kind: 'switched', term, primary: primary.server.id });
    this.#lastWritableTerm = term;
  }
}
