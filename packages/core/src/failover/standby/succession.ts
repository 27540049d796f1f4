// Replaces the leader of a standby cluster (the member that streams from the source cluster). No election is needed,
// because a standby cluster has no writes to lose. The `rule` in the cluster state names the leader in its `primary`
// field.

import {
  compareWalPositions,
  type MemberId,
  type MemberReport,
  maxLsn,
  type QuorumRule,
  type WalPosition,
} from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import { buildStateWithNewStandbyLeader } from '../model/standby-term.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBecomePrimary,
  createStateChangeDecision,
  getMemberReport,
  hasForeignSystemId,
  isDiskFull,
  isMemberLive,
} from '../model/view-queries.ts';
import { hasAbandonedWal } from './own-wal.ts';

/**
 * Returns how far a replica has received WAL according to its report, or null if the report is missing or is not a
 * replica's.
 */
export function getReplicaWalPosition(report: MemberReport | null): WalPosition | null {
  const server = report?.server;
  if (server?.kind !== 'replica') return null;
  if (server.walEnd !== null && !server.receiver?.streaming) return server.walEnd;
  const { timeline, history, receiveLsn, replayLsn } = server;
  return { timeline, history, lsn: maxLsn(receiveLsn ?? 0n, replayLsn ?? 0n) };
}

/**
 * Returns the member that should replace the standby leader, or null if there is none. The live replica with the most
 * advanced WAL is chosen, so that all other replicas can stream from it. A replica with WAL that a demotion gave up
 * comes last whatever its timeline, and replaces only a leader that is gone or leaving.
 */
export function chooseNextStandbyLeader(view: AgentView, rule: QuorumRule, nowMs: number): MemberId | null {
  const candidates = Object.values(view.state.members).flatMap(spec => {
    const report = getMemberReport(view, spec.id);
    if (
      spec.id === rule.primary ||
      !canBecomePrimary(spec) ||
      report?.wrongCopy ||
      !isMemberLive(view, spec.id, nowMs) ||
      isDiskFull(report)
    )
      return [];
    const walEnd =
      report === null || hasForeignSystemId(view.state, report) || report.operation !== null
        ? null
        : getReplicaWalPosition(report);
    return walEnd === null ? [] : [{ spec, walEnd }];
  });
  const current = candidates.filter(({ walEnd }) => !hasAbandonedWal(view.state, walEnd));
  const canLeaderStay = isMemberLive(view, rule.primary, nowMs) && canBecomePrimary(view.state.members[rule.primary]);
  const best = (current.length > 0 || canLeaderStay ? current : candidates).toSorted(
    (a, b) =>
      compareWalPositions(b.walEnd, a.walEnd) || b.spec.priority - a.spec.priority || (a.spec.id < b.spec.id ? -1 : 1),
  )[0];
  return best?.spec.id ?? null;
}

/**
 * Returns the decision to make `newLeader` the standby leader. The old leader does not have to be stopped first: if
 * both members stream from the source at once, the source simply has two replicas. The compare-and-swap on the cluster
 * state decides which leader the other members stream from.
 */
export function decideToChangeStandbyLeader(view: AgentView, newLeader: MemberId, cause: string): AgentDecision {
  const reason = `${newLeader} is now the standby leader, the server that streams from the source cluster and feeds the others, because ${cause}. This cluster stays read-only.`;
  const nextState = buildStateWithNewStandbyLeader(view.state, newLeader, 'standby-leader-lost', reason, view.wallMs);
  return createStateChangeDecision(nextState, reason, { term: nextState.rule?.term ?? null, leader: newLeader });
}
