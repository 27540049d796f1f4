// Drains the primary before a switchover or a planned restart. New work is held, but an open transaction may be waiting
// for that work on a second connection, so some of it is admitted while any transaction waits for its client.
//
// The two connections may belong to different workers or proxies. Routers therefore show their state to each other as
// shared advisory locks on the primary, which end with their router. A router admits work only after it has taken
// `WORKING` and has then seen `WAITING`, and counts as drained only after it has seen no lock. The last router
// therefore cannot report while another one admits work, even if that one has reported already.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  type DrainTime,
  isDrainAdmitting,
  mayBeginDuringDrain,
  type TransactionKind,
  UNSEEN_KIND,
  WAIT_REVIEW_INTERVAL_MS,
} from '@understudy/core/routing';
import type { TopologyTracker } from './topology-tracker.ts';

/** The first key of the locks is "UnDr" in ASCII. The second is one of the two below. */
const LOCK_CLASS = 0x556e4472;
/** The router has work on the primary, or may admit some. */
const WORKING = '1';
/** One of the router's transactions waits for its client. */
const WAITING = '2';
/** Most drains take a few milliseconds, so polling begins at this interval, and then slows down. */
const MIN_POLL_MS = 5;

/** A transaction on the primary. */
export interface PrimaryTransaction {
  /** The same object for all transactions that begin with the same statement. */
  readonly kind: object;
  /** On the monotonic clock. */
  readonly startedAtMs: number;
}

export interface DrainedSession {
  readonly isBusyOnPrimary: boolean;
  /** True if the session's next step is up to its client. */
  readonly waitsForClient: boolean;
  readonly lastPrimaryTransaction: PrimaryTransaction | null;
}

/** Runs a query on the router's permanent connection to a member. */
type QueryServer = (member: string, sql: string) => Promise<(string | null)[][]>;

/** The state of one drain. */
interface Drain {
  readonly member: string;
  readonly startedAtMs: number;
  readonly untilMs: number;
  readonly kinds: Map<PrimaryTransaction['kind'], TransactionKind>;
  /** The transactions that were open at the last poll, or have begun since. */
  open: Set<PrimaryTransaction>;
  phase: 'holding' | 'admitting' | 'drained';
}

/** One router's part in draining the primary. */
export class PrimaryDrain {
  readonly #tracker: TopologyTracker;
  readonly #sessions: Iterable<DrainedSession>;
  readonly #query: QueryServer;
  #drain: Drain | null = null;
  #polling: Promise<void> = Promise.resolve();

  constructor(tracker: TopologyTracker, sessions: Iterable<DrainedSession>, query: QueryServer) {
    this.#tracker = tracker;
    this.#sessions = sessions;
    this.#query = query;
  }

  /** True if, at the last poll, neither this router nor any that it could see had work on the primary. */
  get isDrained(): boolean {
    return this.#drain?.phase === 'drained';
  }

  /** Returns true if work that has been held since `arrivedAtMs` may begin although the primary is draining. */
  admits(kind: PrimaryTransaction['kind'] | null, arrivedAtMs: number): boolean {
    const drain = this.#drain;
    if (drain?.phase !== 'admitting') return false;
    const time = getTime(drain);
    const seen = kind && (drain.kinds.get(kind) ?? UNSEEN_KIND);
    return isDrainAdmitting(time) && mayBeginDuringDrain(seen, performance.now() - arrivedAtMs, time);
  }

  /** A poll alone would miss a quick transaction, whose kind would then stay unknown. */
  onBegin(transaction: PrimaryTransaction): void {
    this.#drain?.open.add(transaction);
  }

  onTopology(): void {
    const { primary } = this.#tracker.topology;
    if (primary.kind !== 'draining') return this.stop();
    if (primary.drainUntilMs === this.#drain?.untilMs) return;
    const drain: Drain = {
      member: primary.server.id,
      startedAtMs: performance.now(),
      untilMs: primary.drainUntilMs,
      kinds: new Map(),
      open: new Set(),
      phase: 'holding',
    };
    this.#drain = drain;
    // The previous drain releases its locks first.
    this.#polling = this.#polling.then(() => this.#poll(drain));
  }

  stop(): void {
    this.#drain = null;
  }

  async #poll(drain: Drain): Promise<void> {
    let own: string[] = [];
    let seen: readonly unknown[] = [];
    while (this.#drain === drain) {
      const busy = [...this.#sessions].filter(session => session.isBusyOnPrimary);
      recordAges(drain, new Set(busy.flatMap(session => session.lastPrimaryTransaction ?? [])));
      const isWaiting = busy.some(session => session.waitsForClient);
      const mayAdmit = (isWaiting || seen.includes(WAITING)) && isDrainAdmitting(getTime(drain));
      if (!mayAdmit && drain.phase === 'admitting') drain.phase = 'holding';
      own = isWaiting ? [WORKING, WAITING] : mayAdmit || busy.length > 0 ? [WORKING] : [];
      seen = [...own, ...(await this.#exchangeLocks(drain, own))];
      drain.phase = seen.length === 0 ? 'drained' : mayAdmit && seen.includes(WAITING) ? 'admitting' : 'holding';
      if (drain.phase === 'admitting') this.#tracker.wakeHeldRequests();
      const pauseMs = Math.min(MIN_POLL_MS + getTime(drain).elapsedMs / 10, WAIT_REVIEW_INTERVAL_MS / 2);
      await sleep(pauseMs, undefined, { ref: false });
    }
    if (own.length > 0) await this.#exchangeLocks(drain, []);
  }

  /** Replaces this router's locks, and returns those of all routers. After an error, the router drains by itself. */
  async #exchangeLocks({ member }: Drain, keys: readonly string[]): Promise<readonly unknown[]> {
    const lock = (name: string): string => keys.map(key => `SELECT ${name}(${LOCK_CLASS}, ${key});`).join('');
    // The transaction's locks cover the moment in which the session has none. Another role's locks do not count.
    const sql = `${lock('pg_try_advisory_xact_lock_shared')} SELECT pg_advisory_unlock_all();
      ${lock('pg_try_advisory_lock_shared')}
      SELECT DISTINCT objid FROM pg_locks JOIN pg_stat_get_activity(NULL) USING (pid)
      WHERE locktype = 'advisory' AND classid = ${LOCK_CLASS} AND pg_get_userbyid(usesysid) = session_user`;
    const rows = await this.#query(member, sql).catch(() => []);
    return rows.flat().filter(value => value === WORKING || value === WAITING);
  }
}

function getTime({ startedAtMs, untilMs }: Drain): DrainTime {
  const nowMs = performance.now();
  return { elapsedMs: nowMs - startedAtMs, remainingMs: untilMs - nowMs };
}

function recordAges(drain: Drain, open: Set<PrimaryTransaction>): void {
  const nowMs = performance.now();
  for (const work of [...open, ...drain.open]) {
    const kind = drain.kinds.get(work.kind) ?? UNSEEN_KIND;
    const field = open.has(work) ? 'maxAgeMs' : 'maxDurationMs';
    drain.kinds.set(work.kind, { ...kind, [field]: Math.max(kind[field] ?? 0, nowMs - work.startedAtMs) });
  }
  drain.open = open;
}
