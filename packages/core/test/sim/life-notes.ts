// The simulated counterpart of the agent's bookkeeping of transaction ID boundaries.

import type { MemberReport, Restart } from '../../src/cluster/index.ts';
import type { Mutation } from './mutations.ts';
import type { SimPostgres } from './postgres.ts';
import { nextXid } from './wal.ts';

/** Tracks the restarts and promotions of a server, which routers need in order to resolve commits in doubt. */
export class LifeNotes {
  readonly #postgres: SimPostgres;
  /** Start times of the postmaster that was last seen as a primary, and of the one that exited before the current start. */
  #seen: number | null = null;
  #ended: number | null = null;
  #current = -1;
  #xidBoundary: string | null = null;
  #restart: Restart | null = null;

  constructor(postgres: SimPostgres) {
    this.#postgres = postgres;
  }

  /** Called when the agent process starts. */
  reset(): void {
    this.#seen = null;
    this.#ended = null;
    this.#current = -1;
    this.#xidBoundary = null;
    this.#restart = null;
  }

  look(): void {
    const { process, leads, life, startedAtMs } = this.#postgres;
    if (life !== this.#current) this.#xidBoundary = null;
    this.#current = life;
    if (process === 'up') this.#seen = leads ? startedAtMs : null;
  }

  starts(as: 'primary' | 'replica'): void {
    this.#ended = as === 'primary' ? this.#seen : null;
    this.#seen = null;
    this.#restart = null;
  }

  opens(): void {
    if (this.#ended !== null) this.#restart = { before: this.#ended, xidBoundary: String(this.#postgres.xidAtStart) };
  }

  promoted({ boundaryWhen }: Mutation): void {
    this.#xidBoundary = String(boundaryWhen === 'before-promotion' ? this.#postgres.xidAtPromotion : nextXid(this.#postgres.wal));
  }

  get report(): Pick<MemberReport, 'startedAtMs' | 'xidBoundary' | 'restart'> {
    const { leads, startedAtMs } = this.#postgres;
    return { startedAtMs, xidBoundary: leads ? this.#xidBoundary : null, restart: leads ? this.#restart : null };
  }
}
