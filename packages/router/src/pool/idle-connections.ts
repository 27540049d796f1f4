// Chooses among the idle connections of one pool. A checkout usually looks at a single connection: the session's own,
// or the most recently used one. It searches further only if a better one may exist.

import type { ConnectionLeftovers, SessionIdentity } from '@understudy/core/routing';
import type { PoolUser } from './pool-users.ts';

/** Neither field changes while the connection is idle. */
interface Candidate {
  readonly leftovers: Pick<ConnectionLeftovers, 'sequenceOwner' | 'customSettingNames'>;
  readonly appliedSettings: object;
}

/** Returns true if no connected session may need the backend's values of currval() and lastval(). */
export const hasNoSequenceOwner = ({ leftovers: { sequenceOwner } }: Candidate): boolean =>
  sequenceOwner === null || sequenceOwner.hasEnded;

/**
 * Higher ranks are used first. No command removes the name of a custom setting, so connections without it are spared
 * for clients that need them. An even rank means that the connection has a sequence owner.
 */
const getRank = (connection: Candidate): number =>
  connection.leftovers.customSettingNames.size * 2 + Number(hasNoSequenceOwner(connection));

/** The idle connections of a pool. */
export class IdleConnections<Connection extends Candidate, Criteria> {
  readonly #all: Connection[] = [];
  /** The most recently used comes last. */
  readonly all: readonly Connection[] = this.#all;
  readonly #user: Pick<PoolUser, 'endedClientCount'>;
  readonly #satisfies: (connection: Connection, criteria: Criteria) => boolean;
  readonly #bySequenceOwner = new WeakMap<SessionIdentity, Connection>();
  /** No idle connection has a higher rank, unless more than `#endedClientCount` sessions have ended. */
  #maxRank = 0;
  #endedClientCount = 0;

  constructor(
    user: Pick<PoolUser, 'endedClientCount'>,
    satisfies: (connection: Connection, criteria: Criteria) => boolean,
  ) {
    this.#user = user;
    this.#satisfies = satisfies;
  }

  add(connection: Connection): void {
    const { sequenceOwner } = connection.leftovers;
    if (sequenceOwner !== null) this.#bySequenceOwner.set(sequenceOwner, connection);
    this.#maxRank = Math.max(this.#maxRank, getRank(connection));
    this.#all.push(connection);
  }

  /** Returns false if the connection was not idle. */
  remove(connection: Connection): boolean {
    const index = this.#all.lastIndexOf(connection);
    if (index >= 0) this.#all.splice(index, 1);
    return index >= 0;
  }

  /** Returns the connection that was last released with the session's sequence values, if it still has them. */
  findOwn(criteria: Criteria, session: SessionIdentity): Connection | undefined {
    const own = this.#bySequenceOwner.get(session);
    const isAvailable = own?.leftovers.sequenceOwner === session && this.#all.includes(own);
    return isAvailable && this.#satisfies(own, criteria) ? own : undefined;
  }

  /**
   * Returns a connection of the highest rank that meets the criteria: the newest with these settings, or else the
   * newest. If those have sequence owners and `ofOwned` is `oldest`, returns the oldest instead.
   */
  findBest(criteria: Criteria, settings: object, ofOwned: 'newest' | 'oldest'): Connection | undefined {
    const isMaxKnown = this.#endedClientCount === this.#user.endedClientCount;
    let best: Connection | undefined;
    let bestScore = -1;
    let maxRank = 0;
    for (let i = this.#all.length - 1; i >= 0; i--) {
      const connection = this.#all[i]!;
      const rank = getRank(connection);
      maxRank = Math.max(maxRank, rank);
      const bonus =
        ofOwned === 'oldest' && rank % 2 === 0 ? 1 / (1 + i) : Number(connection.appliedSettings === settings);
      const score = 2 * rank + bonus;
      if (score <= bestScore || !this.#satisfies(connection, criteria)) continue;
      if (isMaxKnown && score === 2 * this.#maxRank + 1) return connection;
      best = connection;
      bestScore = score;
    }
    this.#maxRank = maxRank;
    this.#endedClientCount = this.#user.endedClientCount;
    return best;
  }
}
