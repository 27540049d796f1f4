// Decides when to restart a replica that has paused replay because a setting such as max_connections is lower than on
// the primary. Such a replica can neither catch up nor be promoted. The agent raises the settings when it starts the
// server again.

import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  getLocalMemberReport,
  getMemberReport,
  isElectionInProgress,
  isMemberLive,
} from '../model/view-queries.ts';

/**
 * Returns the decision to shut this replica down if its settings are too low. Replicas normally restart one at a time,
 * so that commits continue. During an election they all restart at once, because the election is waiting for their
 * votes.
 */
export function decideRestartForHotStandbySettings(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const insufficientSettings = getInsufficientSettings(view, view.self);
  if (insufficientSettings === null || view.local.busy || getLocalMemberReport(view)?.operation != null) return [];
  const restartsBeforeThisMember = (id: string): boolean =>
    id < view.self && isMemberLive(view, id, nowMs) && getInsufficientSettings(view, id) !== null;
  if (!isElectionInProgress(view.state) && Object.keys(view.state.members).some(restartsBeforeThisMember)) return [];
  const reason = `PostgreSQL has stopped replaying, because some of its settings are lower than on the primary (${insufficientSettings.join('; ')}): restart it with matching values.`;
  return [createDecision({ kind: 'shutdown', timeoutMs: view.config.drainTimeoutMs }, reason)];
}

function getInsufficientSettings(view: AgentView, id: string): readonly string[] | null {
  const server = getMemberReport(view, id)?.server;
  return server?.kind === 'replica' ? (server.lacks ?? null) : null;
}
