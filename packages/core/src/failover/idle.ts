// Detects that the whole cluster is idle, so that agents can poll and report less often.
//
// In the cluster state, `rule` names the primary and the number of acknowledgements that a commit needs (`acks`).
// `rule.established` is true once the last failover has completed. `intent` is a pending operator request.

import type { Lsn, MemberReport, QuorumRule } from '../cluster/index.ts';
import { getPrimaryReportOverdueAtMs } from './election/reachability.ts';
import type { AgentView } from './model/view.ts';
import { getActivePrimary, getMemberReport, isElectionInProgress, isMemberLive } from './model/view-queries.ts';

/**
 * Returns the primary's flush LSN if the cluster is idle, and otherwise null. The cluster is idle if every member is
 * healthy and has replayed all WAL, and no operation is pending. An agent that sees the same LSN for a while may enter
 * idle mode.
 */
export function getLsnIfClusterIdle(view: AgentView, nowMs: number): Lsn | null {
  const { state, self, local } = view;
  const { rule } = state;
  if (!rule?.established || isElectionInProgress(state) || state.intent !== null || state.standby || local.busy)
    return null;
  const members = Object.keys(state.members);
  // A primary whose commits need no acknowledgement must keep reporting at the full rate. Its lease is renewed only by
  // its reports, and it is fenced (killed) when the lease expires. A primary without replicas must renew the lease too,
  // so that the lease is already valid when a replica is added.
  if (rule.primary === self && rule.acks === 0) return null;
  // Do not idle while the primary's report is overdue. If `acks` is 0, replicas do not probe the primary. An expired
  // lease is then the only sign that the primary has failed, and must be noticed promptly.
  if (nowMs >= getPrimaryReportOverdueAtMs(view)) return null;
  const lsn = getActivePrimary(getMemberReport(view, rule.primary), rule)?.flushLsn;
  if (lsn === undefined) return null;
  return members.every(id => isMemberLive(view, id, nowMs) && isMemberIdleAtLsn(getMemberReport(view, id), rule, lsn))
    ? lsn
    : null;
}

/**
 * Returns true if the member has no running operation, server problem (`findings`) or full disk, and is not probing
 * other members (`sight`). In addition, the primary must accept writes in the current term, and a replica must be
 * streaming and have replayed up to `lsn`.
 */
function isMemberIdleAtLsn(report: MemberReport | null, rule: QuorumRule, lsn: Lsn): boolean {
  if (
    report === null ||
    report.operation !== null ||
    report.sight ||
    report.findings ||
    report.diskFullForMs !== undefined
  )
    return false;
  const { id, server, openTerm } = report;
  if (id === rule.primary) return openTerm === rule.term;
  return server.kind === 'replica' && server.receiver?.streaming === true && server.replayLsn === lsn;
}
