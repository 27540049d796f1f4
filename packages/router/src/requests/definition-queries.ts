// Asks one backend whether definitions are newer than the router's copy of the catalog.
//
// A lookup in the catalog costs about as much as a point read. A sentinel runs just before it, and as long as that
// gives the same result again, the lookup's answer still holds; see sql/src/catalog/recent-definitions.ts.

import { hash } from 'node:crypto';
import {
  type DefinitionNames,
  FUNCTION_SENTINEL_SQL,
  planRecentRelationsQuery,
  RECENT_FUNCTIONS_SQL,
} from '@understudy/sql';
import { type BackendConnection, READ_COMMITTED_SQL } from '../backend/connection.ts';
import { InternalStatement } from '../backend/internal-statement.ts';
import type { ResponseHandler, Rows } from '../backend/pending-responses.ts';

/** Each sentinel is a prepared statement, which costs the backend memory. */
const MAX_SENTINELS = 200;
/** A sentinel that never holds, as between clients with different search paths, is left out this many times. */
const RESTING_RUNS = 50;

/** The backend's default isolation level, or null if that is unknown. */
export type DefaultIsolation = string | null;

interface Sentinel {
  readonly name: string;
  readonly statement: InternalStatement;
}

/** What a backend's sentinel has shown. */
interface Watch {
  /** Its result just before the last lookup, or null if that lookup's answer no longer holds. */
  stamp: string | null;
  hasHeld: boolean;
  restingRuns: number;
}

/** One round of queries. `xids` has the rows of the lookups, and `stamps` those of the sentinels. */
export interface DefinitionRound {
  readonly xids: Rows;
  readonly stamps: Rows;
  /** For each of the stamps: its watch, and the result that spares the lookup, or null if the lookup was sent. */
  readonly watches: (readonly [watch: Watch, expected: string | null])[];
  readonly hasListedFunctions: boolean;
}

const SET_READ_COMMITTED = new InternalStatement('read_committed', READ_COMMITTED_SQL);
const FUNCTION_SENTINEL = new InternalStatement('sentinel', FUNCTION_SENTINEL_SQL);
const RECENT_FUNCTIONS = new InternalStatement('functions', RECENT_FUNCTIONS_SQL);
const lookups = new Map<string, InternalStatement>();
const sentinels = new WeakMap<DefinitionNames, Sentinel>();

function createSentinel({ sentinelSql }: DefinitionNames): Sentinel {
  const name = `sentinel_${hash('sha256', sentinelSql!).slice(0, 32)}`;
  return { name, statement: new InternalStatement(name, sentinelSql!) };
}

export class DefinitionQueries {
  readonly #connection: BackendConnection;
  readonly #watches = new Map<string, Watch>();
  /** True if the last list of recent functions still holds. */
  #knowsFunctions = false;

  constructor(connection: BackendConnection) {
    this.#connection = connection;
  }

  /** Queues the queries, without a Sync. The lookups return the definitions' transactions from `xmin` on. */
  send(
    all: readonly DefinitionNames[],
    xmin: number,
    isolation: DefaultIsolation,
    onError: ResponseHandler['onError'],
  ): DefinitionRound {
    const connection = this.#connection;
    const round: DefinitionRound = { xids: [], stamps: [], watches: [], hasListedFunctions: !this.#knowsFunctions };
    const forStamps = { isInternal: true, isBackground: true, rows: round.stamps, onError } as const;
    const unwatched: DefinitionNames[] = [];
    const statements: InternalStatement[] = [];
    let startsWatch = round.hasListedFunctions;
    for (const names of all) {
      const sentinel = names.sentinelSql === null ? null : sentinels.getOrInsertComputed(names, createSentinel);
      const watch = sentinel && this.#findWatch(sentinel);
      if (watch === null || watch.stamp === null) unwatched.push(names);
      if (watch === null) continue;
      round.watches.push([watch, watch.stamp]);
      statements.push(sentinel!.statement);
      startsWatch ||= watch.stamp === null;
    }
    // A lookup's snapshot must be later than its sentinel. One that is serializable and read-only might have to wait.
    const mayWait = isolation === 'serializable' && connection.parameters.get('default_transaction_read_only') === 'on';
    if (mayWait || (startsWatch && isolation !== 'read committed')) SET_READ_COMMITTED.send(connection, forStamps);
    for (const statement of statements) statement.send(connection, forStamps);
    if (round.watches.length === 0) FUNCTION_SENTINEL.send(connection, forStamps);
    const forXids = { ...forStamps, rows: round.xids };
    if (round.hasListedFunctions) RECENT_FUNCTIONS.send(connection, forXids, String(xmin));
    const query = unwatched.length === 0 ? null : planRecentRelationsQuery(unwatched);
    if (query !== null)
      lookups
        .getOrInsertComputed(query.key, key => new InternalStatement(`definitions_${key}`, query.buildSql()))
        .send(connection, forXids, String(xmin), ...query.parameters);
    return round;
  }

  #findWatch({ name }: Sentinel): Watch | null {
    if (!this.#watches.has(name) && this.#watches.size >= MAX_SENTINELS) return null;
    const watch = this.#watches.getOrInsert(name, { stamp: null, hasHeld: true, restingRuns: 0 });
    return watch.restingRuns-- > 0 ? null : watch;
  }

  /**
   * Call this if the round's lookups have found nothing new. Returns false if a sentinel shows that a lookup was
   * wrongly left out. The next round then includes it.
   */
  conclude({ stamps, watches, hasListedFunctions }: DefinitionRound): boolean {
    if (hasListedFunctions) this.#knowsFunctions = true;
    else for (const [, isSame] of stamps) this.#knowsFunctions &&= isSame === 't';
    let isComplete = this.#knowsFunctions;
    for (let i = 0; i < watches.length; i++) {
      const [watch, expected] = watches[i]!;
      const stamp = stamps[i]![0]!;
      if (expected === null) watch.stamp = stamp;
      else if (expected === stamp) watch.hasHeld = true;
      else {
        if (watch.stamp === expected)
          Object.assign(watch, { stamp: null, hasHeld: false, restingRuns: watch.hasHeld ? 0 : RESTING_RUNS });
        isComplete = false;
      }
    }
    return isComplete;
  }

  /** Call this instead if the round has failed or found something new. Its sentinels have used up their sign. */
  abandon(): void {
    this.#knowsFunctions = false;
  }
}
