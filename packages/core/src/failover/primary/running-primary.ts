// The decisions of a running primary: establish its term, handle operator requests, maintain the cohort (the synchronous standbys), and remove members that have left. A term (election epoch) is established once `acks` cohort members have flushed the WAL up to the primary's promotion. The term, the cohort and `acks` are in the `rule` of the cluster state.

import type { ClusterState, MemberId, PrimaryServer, ReplicationRule } from '../../cluster/index.ts';
import { raiseTermIfStalled } from '../election/triggers.ts';
import type { Decision } from '../model/action.ts';
import { raiseAlarm } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import { createDecision, getMemberReport, msSinceLastReport, updateClusterState } from '../model/view-queries.ts';
import { handleIntent } from '../operations/intents.ts';
import { applySynchronousNames, countFlushedMembers, reconcileCohort } from '../replication/cohort.ts';
import { isSameAckSet } from '../replication/cohort-plan.ts';
import { parseSynchronousNames } from '../replication/synchronous-names.ts';

/** Returns the next steps for the primary of the current term. Making its earlier commits durable on the cohort comes first, then operator requests, then changes to the cohort. */
export function runAsPrimary(
  view: AgentView,
  rule: ReplicationRule,
  server: PrimaryServer,
  nowMs: number,
): readonly Decision[] {
  const confirmation = confirmEarlierCommits(view, rule, server, nowMs);
  if (confirmation !== null) return confirmation;
  const intentSteps = handleIntent(view, rule, server, nowMs);
  if (intentSteps.length > 0) return intentSteps;
  const cohort = reconcileCohort(view, rule, server, nowMs);
  const leaving = view.state.members[view.self]?.lifecycle === 'leaving' ? [raiseAlarm('primary-leaving')] : [];
  return [...cohort, ...removeDepartedMember(view, rule), ...leaving];
}

/** Waits until `acks` cohort members have flushed all WAL that the primary had when it started or was promoted. Until then, a commit that is visible here could still be lost in the next failover (figure 8 of the Raft paper). Returns null once the wait is over and has been reported with the `confirm` action. */
function confirmEarlierCommits(
  view: AgentView,
  rule: ReplicationRule,
  server: PrimaryServer,
  nowMs: number,
): readonly Decision[] | null {
  const barrier = view.local.open;
  if (barrier === null || barrier.term !== rule.term)
    return [
      createDecision(
        { kind: 'begin-confirm', term: rule.term },
        `This server leads term ${rule.term}: record its current LSN.`,
      ),
    ];
  const holders = countFlushedMembers(server, rule, rule.cohort, barrier.barrierLsn);
  const inputs = { barrierLsn: barrier.barrierLsn.toString(), holders, acks: rule.acks };
  const names = parseSynchronousNames(server.synchronousNames, rule.term);
  if (!rule.established && (names === null || !isSameAckSet(names, rule)))
    return [applySynchronousNames(rule, rule, `The synchronous replicas do not match term ${rule.term}.`)];
  if (holders < rule.acks || server.flushLsn < barrier.barrierLsn) {
    const stalled = raiseTermIfStalled(view, rule, nowMs);
    if (stalled !== null) return [stalled];
    return barrier.confirmed ? null : rule.established ? reconcileCohort(view, rule, server, nowMs) : [];
  }
  if (!rule.established) {
    const reason = `Term ${rule.term} is established: ${holders} of its cohort flushed the start of its timeline.`;
    return [updateClusterState(buildEstablishedState(view.state, rule, barrier.atWallMs, view.wallMs), reason, inputs)];
  }
  if (barrier.confirmed) return null;
  return [
    createDecision(
      { kind: 'confirm', term: rule.term },
      `Enough replicas have every commit that is visible on this primary.`,
      inputs,
    ),
  ];
}

function buildEstablishedState(
  state: ClusterState,
  rule: ReplicationRule,
  promotedAtMs: number,
  wallMs: number,
): ClusterState {
  const history = state.history.map(record =>
    record.term === rule.term ? { ...record, promotedAtMs, establishedAtMs: wallMs } : record,
  );
  return { ...state, rule: { ...rule, established: true, before: [] }, history };
}

/**
 * Removes a leaving member from the cluster state once it is out of the cohort and has stopped. Its slots are dropped
 * afterwards.
 */
export function removeDepartedMember(view: AgentView, rule: ReplicationRule): readonly Decision[] {
  const departed = Object.values(view.state.members).find(
    spec => spec.lifecycle === 'leaving' && spec.id !== rule.primary && hasLeft(view, rule, spec.id),
  );
  if (!departed) return [];
  const members = Object.fromEntries(Object.entries(view.state.members).filter(([id]) => id !== departed.id));
  return [
    updateClusterState({ ...view.state, members }, `${departed.id} has left the cluster.`, { member: departed.id }),
  ];
}

function hasLeft(view: AgentView, rule: ReplicationRule, id: MemberId): boolean {
  if (rule.cohort.includes(id)) return false;
  const kind = getMemberReport(view, id)?.server.kind;
  return msSinceLastReport(view, id) > view.config.replicaTimeoutMs || kind === 'stopped' || kind === 'absent';
}
