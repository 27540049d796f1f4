// Finds the floor for a session's token: a WAL position at or past everything that the session has read or written. The
// token carries that position to another connection.

import { performance } from 'node:perf_hooks';
import {
  computeFreshnessRequirement,
  isProbeAnswered,
  type LsnFloor,
  mergeLsnFloors,
  type SessionConsistencyState,
} from '@understudy/core/routing';
import type { PositionTracker } from './position-tracker.ts';

/** Resolves the floors of sessions from the servers' positions. */
export class SessionFloors {
  readonly #positions: Readonly<PositionTracker>;

  constructor(positions: Readonly<PositionTracker>) {
    this.#positions = positions;
  }

  /**
   * Returns the floor to put in the session's token, or null if that position is not known until a probe completes. The
   * caller should then try again after {@link waitForNextProbe}.
   */
  get(session: SessionConsistencyState): LsnFloor | null {
    const required = computeFreshnessRequirement({ kind: 'session' }, session, this.#positions.view, performance.now());
    if (required.kind === 'floor' && required.requiredReplicaId === null && required.floor.lsn > 0n)
      return required.floor;
    if (required.kind === 'floor' && isProbeAnswered(this.#positions.consistencyState.probes, 1))
      return mergeLsnFloors(required.floor, this.#positions.consistencyState.floor, this.#positions.view.topology);
    return null;
  }

  /** Starts a new probe and resolves when it completes, or after `timeoutMs`. */
  waitForNextProbe(timeoutMs: number): Promise<void> {
    if (this.#positions.isStopped) return Promise.resolve();
    const done = this.#positions.waiters.waitForProbe(this.#positions.probes.lastSentId + 1, timeoutMs);
    this.#positions.probePrimary('floor');
    return done;
  }
}
