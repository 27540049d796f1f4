import { performance } from 'node:perf_hooks';
import { applySettings } from '../servers/server-settings.ts';
import { RouterFailure } from '../errors.ts';
import type { Flight } from './flight.ts';
import { LONG_READ_MS } from './flights.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionParts } from './session-parts.ts';
import { settingsAfter, StandIn, standInMessages, standInSettings } from './stand-in.ts';

/** A client, as far as its reads may be shown elsewhere. */
export interface LongReader {
  readonly parts: Pick<SessionParts, 'flights' | 'servers' | 'state'>;
  cancel(): Promise<void>;
  fail(failure: RouterFailure): void;
}

const SWEEP_MS = 250;
/** Each takes a connection to the primary. */
const MAX_SHOWN = 20;
/** Replay waits longer than a quick read takes: only others must be known to the primary before a table is changed. */
const QUICK_MS = 20;
/** A change of a table waits no longer for what only helps reads. */
const HOLD_WITHIN_MS = 500;

interface Shown {
  /** Null: on its way, or not to be had. */
  standIn: StandIn | null;
  begun: Promise<void>;
}

/** Looks for long reads on replicas, and has each stood for on the primary; see {@link StandIn}. Quick ones never hear of it. */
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

  /** Has the reads that are under way hold their tables on the primary, too, before one of these is changed; null: there are none. */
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

  /** Shows those that have run for so long, and returns them. */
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

  /** Resolves when the stand-in holds what it is to hold, or there is none. */
  async #stand(reader: LongReader, flight: Flight, shown: Shown): Promise<void> {
    const { pools, watch, options } = this.#context;
    const { primary, term } = watch.topology;
    const messages = standInMessages(flight.unit);
    if (messages === null || primary.kind !== 'open') return;
    const pool = pools.of(primary.server, 'primary', term, reader.parts.servers.user);
    // Whoever writes goes first.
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
