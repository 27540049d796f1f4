// Notices that the primary has stopped, because it was replaced, restarted or crashed. Sessions that hold no connection
// to the primary learn of this in no other way.

import { getServerKey, type Topology } from '@understudy/core/routing';
import { subscribeToServerCrashes } from '../backend/crash-detection.ts';

export interface PrimaryStopListener {
  /** A planned stop has been announced. It may still be called off. */
  onPrimaryDraining(): void;
  /** Called at least once for each stop. A stop is `planned` if the primary was drained and has not crashed. */
  onPrimaryStopped(kind: 'planned' | 'unplanned'): void;
}

/** Watches the topology and the ends of connections, and reports to every listener. */
export class PrimaryStopDetector {
  readonly #listeners: Iterable<PrimaryStopListener>;
  readonly #unsubscribe: () => void;
  /** The last values that a topology reported. */
  #term = 0;
  #startedAtMs: number | undefined;
  #serverKey: string | undefined;
  #isDraining = false;

  constructor(topology: Topology, listeners: Iterable<PrimaryStopListener>) {
    this.#listeners = listeners;
    this.#record(topology);
    // The topology does not show the crash recovery of a server that Understudy does not manage.
    this.#unsubscribe = subscribeToServerCrashes(server => {
      if (getServerKey(server) === this.#serverKey) this.#reportStop('unplanned');
    });
  }

  onTopology(topology: Topology): void {
    const [term, startedAtMs, wasDraining] = [this.#term, this.#startedAtMs, this.#isDraining];
    this.#record(topology);
    // Term 0 means that the router had not seen a primary yet.
    if ((term !== 0 && term !== this.#term) || (startedAtMs !== undefined && startedAtMs !== this.#startedAtMs))
      this.#reportStop(wasDraining ? 'planned' : 'unplanned');
    else if (this.#isDraining && !wasDraining) for (const listener of this.#listeners) listener.onPrimaryDraining();
  }

  #reportStop(kind: 'planned' | 'unplanned'): void {
    this.#isDraining = false;
    for (const listener of this.#listeners) listener.onPrimaryStopped(kind);
  }

  stop(): void {
    this.#unsubscribe();
  }

  #record({ term, primary, startedAtMs }: Topology): void {
    this.#startedAtMs = startedAtMs ?? (term === this.#term ? this.#startedAtMs : undefined);
    this.#term = term;
    if (primary.kind === 'absent') return;
    this.#serverKey = getServerKey(primary.server);
    this.#isDraining = primary.kind === 'draining';
  }
}
