import { performance } from 'node:perf_hooks';
import type { Lsn } from '@understudy/core/cluster';
import { type LagClock, type Position, probeSent, type Probes, type RoutableServer, type ServerClock } from '@understudy/core/routing';
import { FlushNudge } from './flush-nudge.ts';
import { Monitor } from './monitor.ts';
import type { RouterOptions } from '../options.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { StillPrimary } from './still-primary.ts';

/** `floor`: somebody must know where the primary is now; `sample`: only for the lag of the replicas. */
export type ProbePurpose = 'floor' | 'sample';

export interface ProbeHost {
  readonly probes: Probes;
  readonly lag: LagClock;
  /** The lowest position that a read waits for. */
  readonly wantedLsn: Lsn | null;
  /** Floors for which the primary was asked, and those for which it was proven that it need not be. */
  readonly floors: { asked: number; proven: number };
  /** The connections on which clients are served there. */
  connectionsTo(server: RoutableServer): Iterable<ServerConnection>;
  /** The primary has answered question `number`. */
  onFloor(number: number, position: Position): void;
  onIdentity(systemIdentifier: string): void;
}

/** Asks one primary, in one of its terms, where it is: one question at a time, whose answer serves everybody who waited before it was sent. */
export class PrimaryProbe {
  readonly server: RoutableServer;
  readonly term: number;
  readonly flush: FlushNudge;
  readonly #monitor: Monitor;
  readonly #still: StillPrimary;
  readonly #host: ProbeHost;
  #asking: ProbePurpose | null = null;
  /** A floor was wanted while a question was under way that does not cover it. */
  #again = false;
  /** A question goes out at the end of this turn of the event loop. */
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

  /** Resolves when there is an answer, or none to be had. A floor that is wanted while a question is under way is asked for right after it. */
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
    // A primary that does not answer is not pressed: the readers' own deadlines decide what becomes of them, and each of them asks again.
    if (again && answered) this.want(this.#host.probes.sent + 1);
  }

  /** Sees to it that question `mark`, or a later one, is answered. It is sent when all reads of this turn have begun, so that one serves them all. */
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

  /** The last floor needed no question, so that the next one is likely to be had at once, too. */
  get isStill(): boolean {
    return this.#isStill;
  }

  /** Tells the floor of this moment without a question. False: that cannot be done. */
  prove(): boolean {
    // Questions are answered in the order of their numbers.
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

  /** A floor is raised only for those who ask: at rest the newest records of the log may not be on their way to any replica yet. */
  async #ask(purpose: ProbePurpose): Promise<boolean> {
    const number = purpose === 'floor' ? probeSent(this.#host.probes) : null;
    if (number !== null) this.#host.floors.asked += 1;
    // The primary was there no later than now, but surely still when it was asked.
    const askedAtMs = performance.now();
    const position = await this.#still.ask();
    // An answer that comes after the end speaks of another primary, or of another life of this one.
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
