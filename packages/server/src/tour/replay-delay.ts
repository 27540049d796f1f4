// Temporarily delays a replica's replay, for the tour's chapters on lag and stale reads.

import type { ClusterFacade } from '../api/facade.ts';

const DELAY_MS = 4000;
const TIMEOUT_MS = 60_000;

/** Runs `action` while the replica replays each commit late. Resolves when the replica has caught up again. */
export async function withReplayDelay(facade: ClusterFacade, id: string, action: () => Promise<void>): Promise<void> {
  try {
    await facade.testing.perform({ kind: 'lag', delayMs: DELAY_MS, member: id }, TIMEOUT_MS);
    await action();
  } finally {
    await facade.testing.perform({ kind: 'lag', delayMs: 0, member: id }, TIMEOUT_MS);
  }
}
