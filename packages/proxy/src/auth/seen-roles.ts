// Keeps a lagging replica from undoing a revocation. Without a primary and without a quorum, logins are looked up on a
// replica that may not have replayed a new password, NOLOGIN or a lost membership, although the proxy has seen them.
//
// The proxy therefore remembers a digest of each answer, and the WAL position at which it first saw that answer. A
// different answer counts only if its server has reached that position.

import { hash } from 'node:crypto';
import type { ReadBarrier } from '@understudy/core/routing';
import type { LookupServer } from '@understudy/router';
import { LRUCache } from 'lru-cache';

/** What a lookup has found about one subject, such as a role's password. Both parts are digests. */
export type RoleFact = readonly [subject: string, value: string];

export const toRoleFact = (subject: readonly string[], value: unknown): RoleFact => [
  hash('sha256', subject.join('\0'), 'base64'),
  hash('sha256', JSON.stringify(value), 'base64'),
];

interface Sighting {
  /** Null if two workers have seen different values, whose order is unknown. */
  readonly value: string | null;
  readonly mark: ReadBarrier;
}

/** The latest answers that the workers of a proxy have seen. */
export class SeenRoles {
  readonly #sightings: LRUCache<string, Sighting>;
  readonly #mark: () => ReadBarrier;
  readonly #announce: (fact: RoleFact) => void;
  /** Stands in for the sightings that the cache has dropped. */
  #latestEvicted: ReadBarrier | null = null;

  /**
   * @param mark See `LookupServers.mark`.
   * @param announce Passes a new fact to {@link onPeerFact} in the other workers.
   */
  constructor(maxFacts: number, mark: () => ReadBarrier, announce: (fact: RoleFact) => void) {
    this.#mark = mark;
    this.#announce = announce;
    this.#sightings = new LRUCache({
      max: maxFacts,
      dispose: ({ mark: evicted }, _, reason) => {
        if (reason === 'evict' && evicted.probeId >= (this.#latestEvicted?.probeId ?? 0)) this.#latestEvicted = evicted;
      },
    });
  }

  /** Records a server's answer. Returns false, and records nothing, if it may be older than one that was seen. */
  accept(facts: readonly RoleFact[], server: Pick<LookupServer, 'hasReached'>): boolean {
    const changed = facts.filter(([subject, value]) => this.#sightings.get(subject)?.value !== value);
    for (const [subject] of changed) {
      const mark = this.#sightings.get(subject)?.mark ?? this.#latestEvicted;
      if (mark !== null && !server.hasReached(mark)) return false;
    }
    for (const fact of changed) {
      this.#sightings.set(fact[0], { value: fact[1], mark: this.#mark() });
      this.#announce(fact);
    }
    return true;
  }

  onPeerFact([subject, value]: RoleFact): void {
    const known = this.#sightings.get(subject);
    if (known?.value !== value) this.#sightings.set(subject, { value: known ? null : value, mark: this.#mark() });
  }

  clear(): void {
    this.#sightings.clear();
    this.#latestEvicted = null;
  }
}
