// Probes the primary for its WAL position on behalf of `FreshnessTracker`, batching the requests of concurrent reads.

import { performance } from 'node:perf_hooks';
import type { Lsn } from '@understudy/core/cluster';
import { type LagClock, type Position, probeSent, type Probes, type RoutableServer, type ServerClock } from '@understudy/core/routing';
import { FlushNudge } from './flush-nudge.ts';
import { Monitor } from './monitor.ts';
import type { RouterOptions } from '../options.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { StillPrimary } from './still-primary.ts';

/** `floor`: a read or a commit needs the primary's current position. `sample`: the position is used only to measure replica lag. */
export type ProbePurpose = 'floor' | 'sample';

export interface ProbeHost {
  readonly probes: Probes;
  readonly lag: LagClock;
  /** The lowest position that a read is waiting for, or null. */
  readonly wantedLsn: Lsn | null;
  /** Counts of floors obtained by querying the primary (`asked`) and by proving that it was idle (`proven`). */
  readonly floors: { asked: number; proven: number };
  /** Returns the pooled client connections to the server. */
  connectionsTo(server: RoutableServer): Iterable<ServerConnection>;
  /** Called when probe `probeId` has completed. */
  onFloor(number: number, position: Position): void;
  onIdentity(systemIdentifier: string): void;
}

/** Probes one primary during one term. Only one probe is in flight at a time, and its result serves all reads that started before it was sent. */
export class PrimaryProbe {
  readonly server: RoutableServer;
  readonly term: number;
  readonly flush: FlushNudge;
  readonly #monitor: Monitor;
  readonly #still: StillPrimary;
  readonly #host: ProbeHost;
  #asking: ProbePurpose | null = null;
  /** True if a floor was requested that the probe in flight does not cover. */
  #again = false;
  /** True if a probe is scheduled for the end of this event loop iteration. */
  #isDue = false;
  #isStill = false;
  #identified = false;
  #ended = false;

  constructor(server: RoutableServer, term: number, options: RouterOptions, host: ProbeHost) {
    this.server = server;
    this.term = term;
    this.#monitor = new Monitor(server, options);
    this.flush = new FlushNudge(this.#monitor, () => host.wantedLsn);
    this.#still = new StillPrimary(this.#monitor, () => host.connectionsTo(server));
    this.#host = host;
  }

  get clock(): ServerClock {
    return this.#monitor.clock;
  }

  /** Sends a probe and resolves when it has completed or failed. If a probe is already in flight, returns immediately, and a `floor` probe is sent after that one. */
  async ask(purpose: ProbePurpose): Promise<void> {
    if (this.#ended) return;
    if (this.#asking !== null) {
      this.#again ||= purpose === 'floor';
      return;
    }
    this.#asking = purpose;
    const answered = await this.#ask(purpose).catch(() => false);
    this.#asking = null;
    const again = this.#again;
    this.#again = false;
    // Do not retry if the primary failed to respond. Each waiting read has its own timeout and requests another probe.
    if (again && answered) this.want(this.#host.probes.sent + 1);
  }

  /** Ensures that probe `probeId`, or a later one, is sent. Sending is deferred to the end of this event loop iteration, so that one probe serves all reads that start in it. */
  want(mark: number): void {
    if (this.#asking !== null) this.#again ||= this.#asking === 'sample' || mark > this.#host.probes.sent;
    else if (!this.#isDue) {
      this.#isDue = true;
      setImmediate(this.#askDue);
    }
  }

  readonly #askDue = (): void => {
    this.#isDue = false;
    if (!this.prove()) void this.ask('floor');
  };

  /** True if the last floor was obtained without a query, so that the next one probably will be too. */
  get isStill(): boolean {
    return this.#isStill;
  }

  /** Completes a probe without querying the primary, if the primary is provably idle. Returns false if that is not possible. */
  prove(): boolean {
    // Probes must complete in ID order, so none may be in flight.
    const position = this.#asking === null ? this.#still.position() : null;
    this.#isStill = position !== null;
    if (position === null) return false;
    this.#host.floors.proven += 1;
    this.#host.onFloor(probeSent(this.#host.probes), position);
    return true;
  }

  end(): void {
    this.#ended = true;
    this.#still.end();
    this.#monitor.end();
  }

  /** Only `floor` probes raise the floor. On an idle primary, the newest WAL records may not have been sent to any replica yet. */
  async #ask(purpose: ProbePurpose): Promise<boolean> {
    const number = purpose === 'floor' ? probeSent(this.#host.probes) : null;
    if (number !== null) this.#host.floors.asked += 1;
    // The position is at least as new as the primary's was when the probe was sent, so the sample gets that time.
    const askedAtMs = performance.now();
    const position = await this.#still.ask();
    // A late response may come from a former primary, or from before a restart.
    if (this.#ended) return false;
    this.#host.lag.sample(position.lsn, askedAtMs);
    if (number !== null) this.#host.onFloor(number, position);
    if (!this.#identified) {
      const identity = await this.#monitor.systemIdentifier();
      if (identity !== null) this.#host.onIdentity(identity);
      this.#identified = true;
    }
    return true;
  }
}
