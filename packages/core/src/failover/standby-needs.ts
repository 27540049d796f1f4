import type { Decision } from './action.ts';
import { decision, electionUnderWay, isLive, reportOf, selfReport } from './facts.ts';
import type { View } from './view.ts';

/**
 * A replica with less of some setting than its primary has paused its replay for good, and could not be promoted either: a restart gives it what it needs (the agent sees to that). One
 * replica after the other, so that commits go on; at once when an election waits for them.
 */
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
