// The simulated counterpart of the agent's bookkeeping of transaction ID boundaries.

import type { MemberReport, PrimaryRestart } from '../../../src/cluster/index.ts';
import type { Mutation } from '../mutations.ts';
import type { SimPostgres } from './postgres.ts';
import { nextXid } from './wal.ts';

/** Tracks the restarts and promotions of a server, which routers need in order to resolve commits in doubt. */
export class SimXidTracker {
  readonly #postgres: SimPostgres;
  /**
   * Start times of the postmaster that was last seen as a primary, and of the one that exited before the current start.
   */
  #seen: number | null = null;
  #ended: number | null = null;
  #current = -1;
  #xidBoundary: string | null = null;
  #restart: PrimaryRestart | null = null;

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

  observe(): void {
    const { process, isPrimary, generation, startedAtMs } = this.#postgres;
    if (generation !== this.#current) this.#xidBoundary = null;
    this.#current = generation;
    if (process === 'up') this.#seen = isPrimary ? startedAtMs : null;
  }

  onStart(as: 'primary' | 'replica'): void {
    this.#ended = as === 'primary' ? this.#seen : null;
    this.#seen = null;
    this.#restart = null;
  }

  onOpen(): void {
    if (this.#ended !== null) this.#restart = { before: this.#ended, xidBoundary: String(this.#postgres.xidAtStart) };
  }

  onPromoted({ boundaryWhen }: Mutation): void {
    this.#xidBoundary = String(
      boundaryWhen === 'before-promotion' ? this.#postgres.xidAtPromotion : nextXid(this.#postgres.wal),
    );
  }

  get report(): Pick<MemberReport, 'startedAtMs' | 'xidBoundary' | 'restart'> {
    const { isPrimary, startedAtMs } = this.#postgres;
    return {
      startedAtMs,
      xidBoundary: isPrimary ? this.#xidBoundary : null,
      restart: isPrimary ? this.#restart : null,
    };
  }
}
