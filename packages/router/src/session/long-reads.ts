// Finds long-running reads on replicas, and starts a shadow query on the primary for each. Operators can then see and cancel these reads on the primary, and DDL waits for them as on a single server.

import { performance } from 'node:perf_hooks';
import { applySettings } from '../servers/server-settings.ts';
import { RouterFailure } from '../errors.ts';
import type { Flight } from './flight.ts';
import { LONG_READ_MS } from './flights.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionParts } from './session-parts.ts';
import { settingsAfter, StandIn, standInMessages, standInSettings } from './stand-in.ts';

/** The parts of a session that the monitor needs. */
export interface LongReader {
  readonly parts: Pick<SessionParts, 'flights' | 'servers' | 'state'>;
  cancel(): Promise<void>;
  fail(failure: RouterFailure): void;
}

const SWEEP_MS = 250;
/** Each shadow query uses one connection to the primary. */
const MAX_SHOWN = 20;
/** WAL replay waits longer than this for a conflicting read, so only slower reads need a shadow query before DDL. */
const QUICK_MS = 20;
/** Maximum time that DDL waits for shadow queries to start, since they benefit only the reads. */
const HOLD_WITHIN_MS = 500;

interface Shown {
  /** Null while the shadow query is starting, or if it could not be started. */
  standIn: StandIn | null;
  begun: Promise<void>;
}

/** Periodically starts and ends a {@link ShadowQuery} for each long read on a replica. Quick reads are unaffected. */
export class LongReads {
  readonly #context: SessionContext;
  readonly #readers: () => Iterable<LongReader>;
  readonly #shown = new Map<Flight, Shown>();
  #timer: NodeJS.Timeout | null = null;

  constructor(context: SessionContext, readers: () => Iterable<LongReader>) {
    this.#context = context;
    this.#readers = readers;
  }

  start(): void {
    this.#timer = setInterval(() => this.#sweep(), SWEEP_MS).unref();
  }

  stop(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    for (const { standIn } of this.#shown.values()) standIn?.abandon();
    this.#shown.clear();
  }

  /** Makes running replica reads lock their tables on the primary too. Call this before DDL. Returns null if there are no such reads. */
  hold(): Promise<void> | null {
    const begun = this.#show(QUICK_MS).map(flight => this.#shown.get(flight)?.begun);
    if (begun.length === 0) return null;
    const impatient = new Promise<void>(resolve => setTimeout(resolve, HOLD_WITHIN_MS).unref());
    return Promise.race([Promise.all(begun).then(() => undefined), impatient]);
  }

  #sweep(): void {
    this.#show(LONG_READ_MS);
    if (this.#shown.size === 0) return;
    const running = new Set([...this.#readers()].map(({ parts }) => parts.flights.head));
    for (const [flight, { standIn }] of this.#shown) {
      if (running.has(flight)) continue;
      this.#shown.delete(flight);
      standIn?.end(this.#context.options.connectTimeoutMs);
    }
  }

  /** Shadows the replica reads that have run for at least `minAgeMs`, and returns them. */
  #show(forMs: number): readonly Flight[] {
    const before = performance.now() - forMs;
    const long: Flight[] = [];
    for (const reader of this.#readers()) {
      const flight = reader.parts.flights.head;
      if (flight === undefined || flight.from.role !== 'replica' || flight.sentAtMs > before) continue;
      long.push(flight);
      if (this.#shown.has(flight) || this.#shown.size >= MAX_SHOWN) continue;
      const shown: Shown = { standIn: null, begun: Promise.resolve() };
      this.#shown.set(flight, shown);
      shown.begun = this.#stand(reader, flight, shown);
    }
    return long;
  }

  /** Resolves when the shadow query holds its locks and snapshot, or could not be started. */
  async #stand(reader: LongReader, flight: Flight, shown: Shown): Promise<void> {
    const { pools, watch, options } = this.#context;
    const { primary, term } = watch.topology;
    const messages = standInMessages(flight.unit);
    if (messages === null || primary.kind !== 'open') return;
    const pool = pools.of(primary.server, 'primary', term, reader.parts.servers.user);
    // Writers have priority for the pool's connections.
    if (!pool.canSpare) return;
    const connection = await pool.acquire().connection.catch(() => null);
    if (connection === null) return;
    connection.owner = connection.pool;
    const { transaction, settings } = reader.parts.state;
    try {
      await applySettings(connection, standInSettings(connection, settingsAfter(transaction?.done ?? [], settings)));
    } catch (error) {
      connection.destroy(error as Error);
      return;
    }
    if (!this.#shown.has(flight)) return pool.release(connection);
    const standIn = new StandIn(connection, messages, {
      onCancel: () => {
        if (reader.parts.flights.head === flight) void reader.cancel();
      },
      onTerminate: why => {
        if (reader.parts.flights.head !== flight) return;
        void flight.from.cancel(options.connectTimeoutMs);
        reader.fail(new RouterFailure(why));
      },
    });
    shown.standIn = standIn;
    await standIn.begun;
  }
}
