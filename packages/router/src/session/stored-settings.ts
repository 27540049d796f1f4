// Waits until the store has what ALTER SYSTEM has written on the primary. Until then the change would be lost with the
// primary's machine. The router may not read the file, so the primary's agent reports up to which time the store has
// the file's changes. The agent and its server share a clock.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BackendConnection } from '../backend/connection.ts';
import { type RouterFailure, settingsNotStoredError } from '../errors.ts';
import type { SessionContext } from '../frontend/session-context.ts';

/** An idle agent that cannot watch the file reads it every ten seconds. */
const TIMEOUT_MS = 15_000;
const POLL_MS = 10;
const CLOCK_QUERY = 'SELECT extract(epoch FROM pg_catalog.clock_timestamp())';

/** Resolves with null once the store has the change, or if no store keeps the settings. Never rejects. */
export async function waitUntilSettingsAreStored(
  { topologyTracker, positions }: SessionContext,
  { member, term }: BackendConnection,
): Promise<RouterFailure | null> {
  if (topologyTracker.topology.term === term && topologyTracker.topology.settingsStoredUntilMs === undefined)
    return null;
  let changedBeforeMs = Number.POSITIVE_INFINITY;
  // If the query fails or hangs, the wait ends at its deadline.
  positions
    .getMonitor(member)
    ?.query(CLOCK_QUERY)
    .then(
      rows => (changedBeforeMs = Number(rows[0]?.[0]) * 1000),
      () => undefined,
    );
  for (const deadlineAtMs = performance.now() + TIMEOUT_MS; performance.now() < deadlineAtMs;) {
    const { topology } = topologyTracker;
    if (topology.term !== term) break;
    if ((topology.settingsStoredUntilMs ?? 0) > changedBeforeMs) return null;
    await sleep(POLL_MS, undefined, { ref: false });
  }
  return settingsNotStoredError();
}
