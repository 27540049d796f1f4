// The state of each of a pool's connections. All counts of the pool and of its limits follow from these states.

import assert from 'node:assert';
import { type ConnectionCounts, type CountedLimit, createLimit, NO_COUNTS, recount } from './limit.ts';

/**
 * - `opening`: logs in for a waiter.
 * - `idle`: in the pool.
 * - `active`: checked out by a session or a lane.
 * - `stalled`: was active when the pool grew.
 * - `set-aside`: kept by its session between transactions.
 * - `abandoned`: closed while its backend ran a statement, and that backend has not exited yet.
 *
 * The last three do not count against `poolSize`, but against all other limits.
 */
export type ConnectionState = 'opening' | 'idle' | 'active' | 'stalled' | 'set-aside' | 'abandoned';

/** The purpose of a checkout, if a limit depends on it. A fallback read is one that no replica could take. */
export type CheckoutUse = 'ordinary' | 'fallback-read' | 'pin';

interface ConnectionRecord {
  readonly state: ConnectionState;
  readonly use: CheckoutUse;
  readonly isBeyondPoolSize: boolean;
  readonly ownCounts: ConnectionCounts;
  readonly sharedCounts: ConnectionCounts;
}

function createRecords(state: ConnectionState): Readonly<Record<CheckoutUse, ConnectionRecord>> {
  const create = (use: CheckoutUse): ConnectionRecord => {
    const isBeyondPoolSize = state === 'stalled' || state === 'set-aside' || state === 'abandoned';
    const sharedCounts = {
      used: 1,
      idle: Number(state === 'idle'),
      fallbackReads: Number(use === 'fallback-read'),
      pins: Number(use === 'pin'),
      settledPins: Number(use === 'pin' && state === 'set-aside'),
    };
    const ownCounts = isBeyondPoolSize ? { ...sharedCounts, fallbackReads: 0 } : sharedCounts;
    return { state, use, isBeyondPoolSize, ownCounts, sharedCounts };
  };
  return { ordinary: create('ordinary'), 'fallback-read': create('fallback-read'), pin: create('pin') };
}

const forEachState = <T>(make: (state: ConnectionState) => T): Record<ConnectionState, T> => ({
  opening: make('opening'),
  idle: make('idle'),
  active: make('active'),
  stalled: make('stalled'),
  'set-aside': make('set-aside'),
  abandoned: make('abandoned'),
});

/** The records are shared, so that a checkout allocates nothing. */
const RECORDS = forEachState(createRecords);

/** The states that may follow each one. A connection can leave the pool in any state. */
const NEXT_STATES: Readonly<Record<ConnectionState | 'new', readonly ConnectionState[]>> = {
  new: ['opening', 'active'],
  opening: [],
  idle: ['active'],
  active: ['active', 'idle', 'stalled', 'set-aside', 'abandoned'],
  stalled: ['stalled', 'active', 'set-aside', 'abandoned'],
  'set-aside': ['set-aside', 'active', 'abandoned'],
  abandoned: [],
};

/** Owns the states of one pool's connections, and keeps the counters of its limits in step. */
export class ConnectionStates<Connection> {
  /** The limit of `poolSize`. Its `max` is raised by the connections that do not count against it. */
  readonly ownLimit: CountedLimit;
  readonly #counts = forEachState(() => 0);
  readonly counts: Readonly<Record<ConnectionState, number>> = this.#counts;
  readonly #records = new Map<Connection, ConnectionRecord>();
  readonly records: ReadonlyMap<Connection, ConnectionRecord> = this.#records;
  readonly #ownLimits: readonly CountedLimit[];
  readonly #sharedLimits: readonly CountedLimit[];
  /** Tests have each change checked against `NEXT_STATES`, and all counts computed again. */
  readonly #verifies = process.env['TEST_VERIFY_POOLS'] === '1';

  constructor(getPoolSize: () => number, sharedLimits: readonly CountedLimit[]) {
    const { counts } = this;
    const getMax = (): number => getPoolSize() + counts.stalled + counts['set-aside'] + counts.abandoned;
    this.ownLimit = createLimit('poolSize', getMax, { allowsReservedSlots: true });
    this.#ownLimits = [this.ownLimit];
    this.#sharedLimits = sharedLimits;
  }

  /** Null removes the connection. */
  set(connection: Connection, state: ConnectionState | null, use: CheckoutUse = 'ordinary'): void {
    const before = this.#records.get(connection);
    const after = state === null ? undefined : RECORDS[state][use];
    if (after === undefined) this.#records.delete(connection);
    else this.#records.set(connection, after);
    if (before !== undefined) this.#counts[before.state] -= 1;
    if (after !== undefined) this.#counts[after.state] += 1;
    recount(this.#ownLimits, before?.ownCounts ?? NO_COUNTS, after?.ownCounts ?? NO_COUNTS);
    recount(this.#sharedLimits, before?.sharedCounts ?? NO_COUNTS, after?.sharedCounts ?? NO_COUNTS);
    if (before?.isBeyondPoolSize || after?.isBeyondPoolSize) this.ownLimit.updateMax();
    if (this.#verifies) this.#verify(before?.state ?? 'new', state);
  }

  #verify(from: ConnectionState | 'new', to: ConnectionState | null): void {
    assert(to === null ? from !== 'new' : NEXT_STATES[from].includes(to), `a connection went from ${from} to ${to}`);
    const counts = { ...this.#counts };
    for (const { state } of this.#records.values()) counts[state] -= 1;
    for (const [state, surplus] of Object.entries(counts)) assert.equal(surplus, 0, `the count of ${state} is wrong`);
    for (const name of Object.keys(NO_COUNTS) as (keyof ConnectionCounts)[]) {
      let sum = 0;
      for (const { ownCounts } of this.#records.values()) sum += ownCounts[name];
      assert.equal(this.ownLimit[name], sum, `the pool's count of ${name} is wrong`);
      for (const limit of this.#sharedLimits) assert(limit[name] >= sum, `${limit.setting} misses some ${name}`);
    }
  }
}
