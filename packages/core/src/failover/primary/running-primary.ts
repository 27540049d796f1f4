// The decisions of a running primary: establish its term, handle operator requests, maintain the cohort (the
// synchronous standbys), and remove members that have left. A term (election epoch) is established once `acks` cohort
// members have flushed the WAL up to the primary's promotion. The term, the cohort and `acks` are in the `rule` of the
// cluster state.

import {
  awaitsIndexRebuild,
  type ClusterState,
  getDueSequenceAdvance,
  type MemberId,
  type PrimaryServerReport,
  type QuorumRule,
} from '../../cluster/index.ts';
import { mayOldPrimaryServeReads } from '../election/view-expiry.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  createStateChangeDecision,
  getMemberReport,
  msSinceLastReport,
} from '../model/view-queries.ts';
import { handleOperatorRequest } from '../operations/operator-requests.ts';
import { countMembersFlushedTo, decideSyncStandbyChanges, decideToSetSynchronousNames } from '../replication/cohort.ts';
import { parseSyncQuorum } from '../replication/synchronous-names.ts';

/**
 * Returns the next steps for the primary of the current term. In order of priority: make sure that the cohort has the
 * primary's earlier commits, handle operator requests, and update the cohort.
 */
export function decideAsRunningPrimary(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  const confirmationSteps = confirmEarlierCommits(view, rule, server, nowMs);
  if (confirmationSteps !== null) return confirmationSteps;
  const intentSteps = handleOperatorRequest(view, rule, server, nowMs);
  if (intentSteps.length > 0) return intentSteps;
  if (view.local.sequenceAdvance === 'finished' && rule.established && getDueSequenceAdvance(rule) !== null) {
    const nextState = { ...view.state, rule: withoutSequenceAdvance(rule) };
    return [createStateChangeDecision(nextState, 'The sequences of all databases are advanced.')];
  }
  const cohortSteps = decideSyncStandbyChanges(view, rule, server, nowMs);
  const leavingAlarms =
    view.state.members[view.self]?.lifecycle === 'leaving' ? [createAlarmDecision('primary-leaving')] : [];
  return [...cohortSteps, ...removeDepartedMember(view, rule), ...leavingAlarms];
}

/**
 * Returns the next steps toward confirming the primary's earlier commits: record the primary's current LSN, wait until
 * `acks` cohort members have flushed up to that LSN, establish the term, and report this to the routers with the
 * `confirm` action. Returns null once all steps are done.
 *
 * Until the wait is over, a commit that is visible on the primary could still be lost in the next failover (figure 8 of
 * the Raft paper).
 */
function confirmEarlierCommits(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): readonly AgentDecision[] | null {
  if (mayOldPrimaryServeReads(view, nowMs)) return [];
  const barrier = view.local.startupBarrier;
  if (barrier === null || barrier.term !== rule.term)
    return [
      createDecision({ kind: 'begin-confirm', term: rule.term }, 'This server is the primary: record its current LSN.'),
    ];
  const flushedCount = countMembersFlushedTo(server, rule, rule.cohort, barrier.barrierLsn);
  const inputs = { barrierLsn: barrier.barrierLsn.toString(), holders: flushedCount, acks: rule.acks };
  if (!rule.established && parseSyncQuorum(server.synchronousNames, rule.term) === null)
    return [decideToSetSynchronousNames(rule, rule, 'synchronous_standby_names is out of date.')];
  // A standby that does not catch up is replaced in the cohort, as at any other time. The rules in `rule.before`
  // protect the earlier commits meanwhile.
  if (flushedCount < rule.acks || server.flushLsn < barrier.barrierLsn)
    return barrier.confirmed ? null : decideSyncStandbyChanges(view, rule, server, nowMs);
  if (view.local.sequenceAdvance === 'starting') return [];
  if (!rule.established) {
    const reason = `${rule.primary} accepts writes: enough synchronous standbys have flushed the start of its timeline.`;
    return [
      createStateChangeDecision(buildEstablishedState(view, rule, barrier.recordedAtWallMs, nowMs), reason, inputs),
    ];
  }
  if (barrier.confirmed || awaitsIndexRebuild(view.state, getMemberReport(view, view.self))) return null;
  return [
    createDecision(
      { kind: 'confirm', term: rule.term },
      `Enough replicas have every commit that is visible on this primary.`,
      inputs,
    ),
  ];
}

/** The agent learns of a proposal a little late, and the clock of the member that made it differs a little. */
const CLOCK_TOLERANCE_MS = 5000;

/**
 * True if the wall clocks and this agent's monotonic clock disagree on the time since the term was proposed. An agent
 * that started at about that time or later has not measured it.
 */
function hasClockJumped({ state: { proposal }, local, wallMs }: AgentView, term: number, nowMs: number): boolean {
  const seenAtMs = local.observed.proposalAtMs;
  if (proposal?.term !== term || seenAtMs - local.startedAtMs < CLOCK_TOLERANCE_MS) return false;
  return Math.abs(wallMs - proposal.atMs - (nowMs - seenAtMs)) > CLOCK_TOLERANCE_MS;
}

function buildEstablishedState(view: AgentView, rule: QuorumRule, promotedAtMs: number, nowMs: number): ClusterState {
  const { state, wallMs } = view;
  // A record without `detectMs` has no timing, which is better than a wrong one.
  const untimed = hasClockJumped(view, rule.term, nowMs) && { detectMs: null };
  const history = state.history.map(record =>
    record.term === rule.term ? { ...record, promotedAtMs, establishedAtMs: wallMs, ...untimed } : record,
  );
  const { slotHandover: _completed, ...rest } = state;
  const scope = view.local.sequenceAdvance === 'unfinished' ? getDueSequenceAdvance(rule) : null;
  const unfinished = scope && { sequenceAdvance: { term: rule.term, scope } };
  return { ...rest, rule: { ...withoutSequenceAdvance(rule), ...unfinished, established: true, before: [] }, history };
}

const withoutSequenceAdvance = ({ sequenceAdvance: _finished, ...rule }: QuorumRule): QuorumRule => rule;

/**
 * Returns the decision to remove one leaving member from the cluster state, if such a member is out of the cohort and
 * has either stopped its server or stopped reporting. The member's replication slots are dropped afterwards.
 */
export function removeDepartedMember(view: AgentView, rule: QuorumRule): readonly AgentDecision[] {
  const departed = Object.values(view.state.members).find(
    spec =>
      spec.lifecycle === 'leaving' && spec.id !== rule.primary && isOutOfCohortAndStoppedOrSilent(view, rule, spec.id),
  );
  if (!departed) return [];
  const members = Object.fromEntries(Object.entries(view.state.members).filter(([id]) => id !== departed.id));
  return [
    createStateChangeDecision({ ...view.state, members }, `${departed.id} has left the cluster.`, {
      member: departed.id,
    }),
  ];
}

function isOutOfCohortAndStoppedOrSilent(view: AgentView, rule: QuorumRule, id: MemberId): boolean {
  if (rule.cohort.includes(id)) return false;
  const kind = getMemberReport(view, id)?.server.kind;
  return msSinceLastReport(view, id) > view.config.replicaTimeoutMs || kind === 'stopped' || kind === 'absent';
}
