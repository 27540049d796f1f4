// Restarts a replica that has paused replay because a setting such as max_connections is lower than on the primary. Such a replica can neither catch up nor be promoted. The agent raises the settings when it starts the server again.

import type { Decision } from './action.ts';
import { decision, electionUnderWay, isLive, reportOf, selfReport } from './facts.ts';
import type { View } from './view.ts';

/** Returns the decision to shut this replica down if its settings are too low. Replicas restart one at a time so that commits continue, or all at once if an election is waiting for them. */
export function restartWithMore(view: View, nowMs: number): readonly Decision[] {
  const lacks = lacksOf(view, view.self);
  if (lacks === null || view.local.busy || selfReport(view)?.operation != null) return [];
  const isBefore = (id: string): boolean => id < view.self && isLive(view, id, nowMs) && lacksOf(view, id) !== null;
  if (!electionUnderWay(view.state) && Object.keys(view.state.members).some(isBefore)) return [];
  const reason = `PostgreSQL has stopped replaying, because some of its settings are lower than on the primary (${lacks.join('; ')}): restart it with matching values.`;
  return [decision({ kind: 'shutdown', deadlineMs: view.config.drainTimeoutMs }, reason)];
}

function lacksOf(view: View, id: string): readonly string[] | null {
  const server = reportOf(view, id)?.server;
  return server?.kind === 'replica' ? (server.lacks ?? null) : null;
}
