// Finds long-running reads on replicas, and starts a shadow query for each. A shadow query is a copy of the read that
// takes the same locks on the primary and then sleeps. Operators can thus see and cancel these reads on the primary,
// and DDL waits for the reads as it would on a single server.

import { performance } from 'node:perf_hooks';
import { applySettings } from '../backend/apply-settings.ts';
import { RouterFailure } from '../errors.ts';
import { LONG_READ_THRESHOLD_MS } from '../frontend/in-flight-queue.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { SessionContext } from '../frontend/session-context.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import {
  buildShadowQueryMessages,
  ShadowQuery,
  shadowQuerySettings,
  withTransactionSearchPathAndRole,
} from './shadow-query.ts';

/** The parts of a session that the monitor needs. */
export interface LongReadMonitorSession {
  readonly components: SessionComponents<'inFlight' | 'backends' | 'state'>;
  cancel(): Promise<void>;
  fail(failure: RouterFailure): void;
}

const SWEEP_INTERVAL_MS = 250;
/** Each shadow query uses one connection to the primary. */
const MAX_SHADOW_QUERIES = 20;
/**
 * Before DDL, only reads that have run for at least this long get a shadow query. A quicker read needs none: WAL replay
 * on the replica waits for a while before cancelling a conflicting read, and the read finishes during that wait.
 */
const MIN_READ_AGE_FOR_DDL_MS = 20;
/** Maximum time that DDL waits for shadow queries to start. Protecting reads is not worth a long delay of the DDL. */
const DDL_WAIT_TIMEOUT_MS = 500;

interface ShadowedRead {
  /** Null while the shadow query is starting, or if it could not be started. */
  shadowQuery: ShadowQuery | null;
  started: Promise<void>;
}

/**
 * Periodically starts a {@link ShadowQuery} for each long read on a replica, and ends the shadow queries of reads that
 * have finished. Quick reads are unaffected.
 */
export class LongReadMonitor {
  readonly #context: SessionContext;
  readonly #sessions: () => Iterable<LongReadMonitorSession>;
  readonly #shadowedReads = new Map<InFlightRequest, ShadowedRead>();
  #timer: NodeJS.Timeout | null = null;

  constructor(context: SessionContext, sessions: () => Iterable<LongReadMonitorSession>) {
    this.#context = context;
    this.#sessions = sessions;
  }

  start(): void {
    this.#timer = setInterval(() => this.#sweep(), SWEEP_INTERVAL_MS).unref();
  }

  stop(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    for (const { shadowQuery } of this.#shadowedReads.values()) shadowQuery?.abandon();
    this.#shadowedReads.clear();
  }

  /**
   * Starts shadow queries for the running replica reads, so that their tables are locked on the primary too. Call this
   * before DDL. The promise resolves when the shadow queries have started, or after `DDL_WAIT_TIMEOUT_MS`. Returns null
   * if no replica read has run for `MIN_READ_AGE_FOR_DDL_MS`.
   */
  protectReadsFromDdl(): Promise<void> | null {
    const started = this.#shadowLongReads(MIN_READ_AGE_FOR_DDL_MS).map(
      entry => this.#shadowedReads.get(entry)?.started,
    );
    if (started.length === 0) return null;
    const timeout = new Promise<void>(resolve => setTimeout(resolve, DDL_WAIT_TIMEOUT_MS).unref());
    return Promise.race([Promise.all(started).then(() => undefined), timeout]);
  }

  #sweep(): void {
    this.#shadowLongReads(LONG_READ_THRESHOLD_MS);
    if (this.#shadowedReads.size === 0) return;
    const running = new Set([...this.#sessions()].map(({ components }) => components.inFlight.head));
    for (const [entry, { shadowQuery }] of this.#shadowedReads) {
      if (running.has(entry)) continue;
      this.#shadowedReads.delete(entry);
      shadowQuery?.end(this.#context.options.connectTimeoutMs);
    }
  }

  /**
   * Returns the replica reads that have run for at least `minAgeMs`. Starts a shadow query for each of them that has
   * none, up to `MAX_SHADOW_QUERIES` in total.
   */
  #shadowLongReads(minAgeMs: number): readonly InFlightRequest[] {
    const cutoffMs = performance.now() - minAgeMs;
    const longReads: InFlightRequest[] = [];
    for (const session of this.#sessions()) {
      const entry = session.components.inFlight.head;
      if (entry === undefined || entry.connection.role !== 'replica' || entry.sentAtMs > cutoffMs) continue;
      longReads.push(entry);
      if (this.#shadowedReads.has(entry) || this.#shadowedReads.size >= MAX_SHADOW_QUERIES) continue;
      const shadowed: ShadowedRead = { shadowQuery: null, started: Promise.resolve() };
      this.#shadowedReads.set(entry, shadowed);
      shadowed.started = this.#startShadowQuery(session, entry, shadowed);
    }
    return longReads;
  }

  /** Resolves when the shadow query holds its locks and snapshot, or could not be started. */
  async #startShadowQuery(
    session: LongReadMonitorSession,
    entry: InFlightRequest,
    shadowed: ShadowedRead,
  ): Promise<void> {
    const { pools, topologyTracker, options } = this.#context;
    const { primary, term } = topologyTracker.topology;
    const messages = buildShadowQueryMessages(entry.request);
    if (messages === null || primary.kind !== 'open') return;
    const pool = pools.getPool(primary.server, 'primary', term, session.components.backends.user);
    // Use a connection only if the pool has one to spare, because writers have priority.
    if (!pool.canSpareForLane) return;
    const connection = await pool.acquire().connection.catch(() => null);
    if (connection === null) return;
    const { transaction, settings } = session.components.state;
    try {
      await applySettings(
        connection,
        shadowQuerySettings(
          connection,
          withTransactionSearchPathAndRole(transaction?.recordedRequests ?? [], settings),
        ),
      );
    } catch (error) {
      connection.destroy(error as Error);
      return;
    }
    if (!this.#shadowedReads.has(entry)) return pool.release(connection);
    const shadowQuery = new ShadowQuery(connection, messages, {
      onCancel: () => {
        if (session.components.inFlight.head === entry) void session.cancel();
      },
      onTerminate: cause => {
        if (session.components.inFlight.head !== entry) return;
        void entry.connection.cancel(options.connectTimeoutMs);
        session.fail(new RouterFailure(cause));
      },
    });
    shadowed.shadowQuery = shadowQuery;
    await shadowQuery.started;
  }
}
