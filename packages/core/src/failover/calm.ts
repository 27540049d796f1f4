import type { Lsn, MemberReport, Rule } from '../cluster/index.ts';
import { electionUnderWay, isLive, leadingServer, reportOf } from './facts.ts';
import { overdueAtMs } from './sight.ts';
import type { View } from './view.ts';

/**
 * The position at which the whole cluster stands still: everybody is well, has all WAL, and nothing is asked for. Null when anything is under way or amiss.
 * An agent that sees the same position for a while may rest.
 */
export function calmAt(view: View, nowMs: number): Lsn | null {
  const { state, self, local } = view;
  const { rule } = state;
  if (!rule?.established || electionUnderWay(state) || state.intent !== null || state.standby || local.busy) return null;
  const members = Object.keys(state.members);
  // Its reports renew the lease by which it leads. One that is alone needs it the moment a replica is added.
  if (rule.primary === self && rule.acks === 0) return null;
  // Without acknowledgements nobody looks out for it, and the end of its lease must not be slept through.
  if (nowMs >= overdueAtMs(view)) return null;
  const lsn = leadingServer(reportOf(view, rule.primary), rule)?.flushLsn;
  if (lsn === undefined) return null;
  return members.every(id => isLive(view, id, nowMs) && standsAt(reportOf(view, id), rule, lsn)) ? lsn : null;
}

function standsAt(report: MemberReport | null, rule: Rule, lsn: Lsn): boolean {
  if (report === null || report.operation !== null || report.sight || report.findings || report.diskFullForMs !== undefined) return false;
  const { id, server, openTerm } = report;
  if (id === rule.primary) return openTerm === rule.term;
  return server.kind === 'replica' && server.receiver?.streaming === true && server.replayLsn === lsn;
}
