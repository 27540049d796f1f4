// One router's pools for a primary, in simulated time. The decisions are the real ones; this file only performs them.

import {
  allocateConnection,
  decideOnWait,
  getReserve,
  hasRoomForPin,
  isDrainAdmitting,
  mayBeginDuringDrain,
  mayUseReserve,
  SequenceHold,
  type TransactionKind,
  UNSEEN_KIND,
  WAIT_REVIEW_INTERVAL_MS,
} from '../../../src/routing/index.ts';

const TICK_MS = 10;
const QUEUE_TIMEOUT_MS = 30_000;
const DRAIN_TIMEOUT_MS = 5_000;
const SHORT_PIN_MS = 100;
/** A client may wait this long for room that an idle sequence hold takes. */
const MAX_WAIT_BESIDE_HOLD_MS = 1_000;
const MAX_BYSTANDER_WAIT_MS = 1_000;
const MAX_RECOVERY_MS = 120_000;

/** A test replaces one rule, to show that the simulation needs it. */
export interface Rules {
  readonly decideOnWait: typeof decideOnWait;
  readonly mayUseReserve: typeof mayUseReserve;
  readonly hasRoomForPin: typeof hasRoomForPin;
  readonly countsAbandoned: boolean;
  readonly pinsLongStatements: boolean;
  readonly mayBeginDuringDrain: typeof mayBeginDuringDrain;
  readonly SequenceHold: typeof SequenceHold;
}
export const RULES: Rules = {
  decideOnWait,
  mayUseReserve,
  hasRoomForPin,
  countsAbandoned: true,
  pinsLongStatements: false,
  mayBeginDuringDrain,
  SequenceHold,
};

/** An application's thread. Each `yield` lasts one tick. */
export type Thread<Result = void> = Generator<undefined, Result>;

interface Pool {
  readonly limits: readonly { max: number; used: number; fallbackReads: number; allowsReservedSlots: boolean }[];
  readonly queue: Client[];
  servedAtMs: number;
  releasedAtMs: number;
}

export interface Client {
  readonly pool: Pool;
  readonly hold: SequenceHold;
  /** An `extra` connection does not count against the pool's size. */
  connection: 'none' | 'counted' | 'extra';
  isPinned: boolean;
  hasState: boolean;
  work: { readonly kind: string; readonly startedAtMs: number } | null;
  /** When the client began to wait for a connection, or ended its last work. */
  sinceMs: number;
}

const createLimit = (max: number) => ({ max, used: 0, fallbackReads: 0, allowsReservedSlots: false });

export class SimulatedRouter {
  readonly problems: Set<string> = new Set();
  nowMs = 0;
  /** The most connections that any pool has had. */
  maxPoolSize = 0;
  readonly #rules: Rules;
  readonly #poolSize: number;
  readonly #server: Pool['limits'][number];
  readonly #pools = new Map<string, Pool>();
  readonly #clients: Client[] = [];
  #idle: { readonly pool: Pool; readonly connection: object }[] = [];
  #drain: { startedAtMs: number; kinds: Map<string, TransactionKind> } | null = null;
  #isAdmitting = false;
  /** The backends that run although the router does not count them. */
  #forgotten = 0;

  constructor(rules: Rules, poolSize: number, budget: number) {
    this.#rules = rules;
    this.#poolSize = poolSize;
    this.#server = createLimit(budget);
  }

  connect(role: string): Client {
    const limits = [createLimit(this.#poolSize), this.#server];
    const pool = this.#pools.get(role) ?? { limits, queue: [], servedAtMs: 0, releasedAtMs: 0 };
    this.#pools.set(role, pool);
    const hold = new this.#rules.SequenceHold();
    this.#clients.push({ pool, hold, connection: 'none', isPinned: false, hasState: false, work: null, sinceMs: 0 });
    return this.#clients.at(-1)!;
  }

  *sleep(ms: number): Thread {
    for (const untilMs = this.nowMs + ms; this.nowMs < untilMs;) yield;
  }

  /** Runs `body` in a transaction whose first statement is `kind`. */
  *transact(client: Client, kind: string, body: Thread = this.sleep(TICK_MS)): Thread {
    const arrivedAtMs = this.nowMs;
    for (;;) {
      while (!this.#admits(kind, arrivedAtMs)) yield;
      if (client.connection === 'none') client.pool.queue.push(client);
      client.sinceMs = this.nowMs;
      while (client.connection === 'none') yield;
      if (this.#admits(kind, arrivedAtMs)) break;
      if (!client.isPinned) this.#release(client);
    }
    const work = (client.work = { kind, startedAtMs: this.nowMs });
    yield* body;
    this.#recordAge(work, 'maxDurationMs');
    client.work = null;
    client.sinceMs = this.nowMs;
    this.#reviewKept(client);
  }

  /** Call this in a transaction. Returns false if the pin is refused. */
  pin(client: Client): boolean {
    const pinned = this.#clients.filter(each => each.hasState).length;
    return (client.isPinned = client.hasState = this.#rules.hasRoomForPin(pinned, this.#server.max));
  }

  /** The body of a transaction whose statement leaves no state, but is too long for the parser. */
  *runLongStatement(client: Client): Thread {
    yield;
    client.isPinned ||= this.#rules.pinsLongStatements;
  }

  /** The body of a transaction whose client disconnects, while its backend is blocked until `untilMs`. */
  *abandon(client: Client, untilMs: number): Thread {
    this.#makeExtra(client);
    const forgotten = Number(!this.#rules.countsAbandoned);
    for (const limit of client.pool.limits) limit.used -= forgotten;
    this.#forgotten += forgotten;
    yield* this.sleep(untilMs - this.nowMs);
    for (const limit of client.pool.limits) limit.used += forgotten;
    this.#forgotten -= forgotten;
  }

  /** A new client of another role writes, and must not wait, except for a switchover. */
  *checkBystander(): Thread {
    const client = this.connect('bystander');
    for (const write = this.transact(client, 'write'); !write.next().done; yield)
      if (client.pool.queue.includes(client) && this.nowMs - client.sinceMs > MAX_BYSTANDER_WAIT_MS)
        this.problems.add('a bystander was not served');
  }

  /** Call this when the applications have finished. */
  *checkRecovery(): Thread {
    yield* this.checkBystander();
    const isHeldInVain = (): boolean => this.#clients.some(each => each.connection !== 'none' && !each.hasState);
    for (const untilMs = this.nowMs + MAX_RECOVERY_MS; isHeldInVain(); yield)
      if (this.nowMs > untilMs) this.problems.add('a client without state holds a backend');
  }

  *switchOver(): Thread {
    this.#drain = { startedAtMs: this.nowMs, kinds: new Map() };
    for (; this.#clients.some(({ work }) => work !== null); yield) {
      for (const { work } of this.#clients) if (work !== null) this.#recordAge(work, 'maxAgeMs');
      this.#isAdmitting = isDrainAdmitting(this.#drainTime);
      if (this.#drainTime.remainingMs <= 0) this.problems.add('a switchover failed a transaction');
    }
    this.#isAdmitting = false;
    yield* this.sleep(300);
    this.#drain = null;
  }

  /** Runs the threads to their end, or to the first problem. */
  run(threads: readonly Thread[]): void {
    for (let left = threads; left.length > 0 && this.problems.size === 0; this.nowMs += TICK_MS) {
      left = left.filter(thread => !thread.next().done);
      if (this.nowMs % WAIT_REVIEW_INTERVAL_MS === 0) this.#review();
      while (this.#serveNext());
      if (this.#server.used + this.#forgotten > this.#server.max) this.problems.add('the budget was exceeded');
    }
    for (const pool of this.#pools.values()) {
      const kept = this.#clients.filter(each => each.pool === pool && each.connection !== 'none').length;
      if (pool.limits[0]!.used - kept > this.#poolSize) this.problems.add('a pool did not shrink');
    }
  }

  get #drainTime() {
    const elapsedMs = this.nowMs - this.#drain!.startedAtMs;
    return { elapsedMs, remainingMs: DRAIN_TIMEOUT_MS - elapsedMs };
  }

  #admits(kind: string, arrivedAtMs: number): boolean {
    if (this.#drain === null) return true;
    const seen = this.#drain.kinds.get(kind) ?? UNSEEN_KIND;
    return this.#isAdmitting && this.#rules.mayBeginDuringDrain(seen, this.nowMs - arrivedAtMs, this.#drainTime);
  }

  #recordAge({ kind, startedAtMs }: NonNullable<Client['work']>, field: 'maxAgeMs' | 'maxDurationMs'): void {
    const seen = this.#drain?.kinds.get(kind) ?? UNSEEN_KIND;
    this.#drain?.kinds.set(kind, { ...seen, [field]: Math.max(seen[field] ?? 0, this.nowMs - startedAtMs) });
  }

  #hasRoom(pool: Pool): boolean {
    const { max, used } = this.#server;
    const free = max - used + this.#idle.length;
    if (free > getReserve(max)) return true;
    const isInUse = ({ connection, hasState }: Client): boolean =>
      connection === 'counted' || (connection === 'extra' && !hasState);
    return this.#rules.mayUseReserve(this.#clients.filter(each => each.pool === pool && isInUse(each)).length, free);
  }

  get #isServerFull(): boolean {
    return this.#server.used - this.#idle.length >= this.#server.max;
  }

  #review(): void {
    for (const client of this.#clients) if (client.work === null) this.#reviewKept(client);
    for (const pool of this.#pools.values()) {
      if (pool.queue.length === 0) continue;
      const waitedMs = this.nowMs - pool.queue[0]!.sinceMs;
      if (waitedMs >= QUEUE_TIMEOUT_MS) this.problems.add('a client timed out');
      const decision = this.#rules.decideOnWait({
        waitedMs,
        timeoutMs: QUEUE_TIMEOUT_MS,
        sinceReleaseMs: this.nowMs - pool.releasedAtMs,
        fullLimit: this.#isServerFull || !this.#hasRoom(pool) ? 'shared' : 'pool',
        isDraining: this.#drain !== null,
      });
      if (decision === 'wait') continue;
      const sinceMs = this.nowMs - (decision === 'replace-blocked' ? QUEUE_TIMEOUT_MS / 2 : 0);
      for (const client of this.#clients)
        if (client.pool === pool && (client.work?.startedAtMs ?? this.nowMs) <= sinceMs) this.#makeExtra(client);
    }
  }

  #reviewKept(client: Client): void {
    if (client.connection === 'none') return;
    const isWanted = [...this.#pools.values()].some(
      pool => pool.queue.length > 0 && (this.#isServerFull || !this.#hasRoom(pool)),
    );
    client.hold.expire(this.nowMs, isWanted);
    const idleMs = this.nowMs - client.sinceMs;
    if (!client.isPinned && !client.hold.isExpectingRead) return this.#release(client);
    if (idleMs >= SHORT_PIN_MS) this.#makeExtra(client);
    if (isWanted && !client.isPinned && idleMs > MAX_WAIT_BESIDE_HOLD_MS)
      this.problems.add('a client waited beside an idle backend');
  }

  #makeExtra(client: Client): void {
    if (client.connection !== 'counted') return;
    client.connection = 'extra';
    client.pool.limits[0]!.max += 1;
  }

  #release(client: Client): void {
    if (client.connection === 'none') return;
    const { pool } = client;
    const own = pool.limits[0]!;
    own.max -= Number(client.connection === 'extra');
    client.connection = 'none';
    pool.releasedAtMs = this.nowMs;
    if (own.used > own.max) for (const limit of pool.limits) limit.used -= 1;
    else this.#idle.push({ pool, connection: {} });
  }

  #serveNext(): boolean {
    const demands = [...this.#pools.values()]
      .filter(({ queue }) => queue.length > 0)
      .map(pool => ({
        pool,
        unservedMs: this.nowMs - Math.max(pool.servedAtMs, pool.queue[0]!.sinceMs),
        isFallbackRead: false,
        mayOpen: this.#hasRoom(pool),
        reservedSlots: 0,
        accepts: () => this.#hasRoom(pool),
      }));
    const step = allocateConnection(demands, this.#idle);
    if (step === null) return false;
    const taken = step.kind === 'reuse' ? [step.connection] : step.replaced;
    for (const { pool } of this.#idle.filter(({ connection }) => taken.includes(connection)))
      for (const limit of pool.limits) limit.used -= 1;
    this.#idle = this.#idle.filter(({ connection }) => !taken.includes(connection));
    const { pool } = step.demand;
    for (const limit of pool.limits) limit.used += 1;
    this.maxPoolSize = Math.max(this.maxPoolSize, pool.limits[0]!.used);
    pool.servedAtMs = this.nowMs;
    pool.queue.shift()!.connection = 'counted';
    return true;
  }
}
