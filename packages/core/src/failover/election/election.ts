// The election of a new primary. It guarantees that the winner has every acknowledged commit, and that the old primary
// can acknowledge no more. As in Raft, each election starts a new numbered term. Its result is the term's rule: the
// primary, its timeline, and its cohort (the synchronous standbys), of which `acks` must flush each commit.
//
// There is no coordinator, and members exchange no messages. Each agent reads the cluster state and the members'
// reports from the store, and any agent may take the next step:
//
// 1. Propose. A member that suspects the primary raises the term by compare-and-swap (`triggers.ts`).
// 2. Promise. Every member that sees the new term durably promises to reject WAL from older terms. The old primary is
//    fenced (killed) by its agent, if that agent sees the term (`fencing.ts`).
// 3. Vote. Each member stops streaming and reports where its WAL ends. That report is its vote (`votes.ts`). Unlike in
//    Raft, a vote names no candidate.
// 4. Elect. Once the voters form a quorum, the voter with the most advanced WAL wins. An agent writes the new rule by
//    compare-and-swap, so a term has at most one winner.
// 5. Establish. The winner is promoted. The term is established, and routers use the new primary, only after `acks`
//    members of its cohort have flushed the WAL up to the promotion (`primary/running-primary.ts`).
//
// Safety follows from quorum intersection. A quorum is either the old primary itself or `cohort.length - acks + 1`
// members of the cohort. With a cohort of {B, C} and `acks` 1, for example, both B and C must vote. At least one voter
// therefore has each acknowledged commit, and too few replicas remain for the old primary to get another
// acknowledgement, even if it is partitioned and still running. Until a term is established its cohort may lack older
// commits, so the next election must also have a quorum under the preceding rules (`hasElectionQuorum`).
//
// This argument does not depend on clocks; timeouts only decide when an election starts and how long it waits for more
// votes. The exception is an election without a quorum, which `async` durability or `--accept-data-loss` allows. Such
// an election waits for the old primary's lease to expire, and records how much WAL was lost. Keeping reads
// from the old primary depends on clocks too (`view-expiry.ts`).

import type { ClusterState, MemberId, MemberSpec, QuorumRule, TermRecord, WalPosition } from '../../cluster/index.ts';
import {
  alwaysBlocksWhenAlone,
  blocksWhenAlone,
  compareWalPositions,
  formatLsn,
  getDueSequenceAdvance,
  hasElectionQuorum,
  hasOtherCollations,
  isStopping,
  isWalAncestor,
  lacksLibraryOfPrimary,
  lagBytes,
  MAX_TERM_RECORDS,
  parseLsn,
} from '../../cluster/index.ts';
import { describeElectionResult } from '../../cluster/wording/protocol-steps.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBecomePrimary,
  canBeSyncStandby,
  canReplacePrimary,
  compareReplayBacklog,
  createDecision,
  createStateChangeDecision,
  getHighestTerm,
  getLeaseClockDriftMarginMs,
  getLocalMemberReport,
  getMemberReport,
  getRequestedPrimary,
  hasRepairBackoffElapsed,
  hasStaggerDelayElapsed,
  isMemberLive,
  isMemberLost,
  listPotentialVoters,
  maySharePrimaryDiskFailure,
  msSinceLastReport,
  toCommitQuorum,
} from '../model/view-queries.ts';
import { chooseBlockingSyncQuorum } from '../replication/cohort.ts';
import { describeProtectionGap, describeUnobservedPeriod } from '../replication/protection.ts';
import { isFarBehindInReplay } from '../replication/replay-conflict.ts';
import { filterSyncStandbysByZone } from '../replication/zones.ts';
import { collectVotes, type ElectionVote, estimateLostWalBytes, findFurthestWalEnd, getVoterIds } from './votes.ts';

/**
 * Returns this member's steps in a running election: conclude the election if possible, and prepare this member's vote.
 */
export function participateInElection(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  return [...concludeElection(view, rule, nowMs), ...prepareVote(view, rule, nowMs)];
}

/**
 * Brings the local server into a state in which it can vote: a replica that is isolated (has no upstream) and knows
 * where its WAL ends. The member's next report then serves as its vote.
 */
function prepareVote(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const server = getLocalMemberReport(view)?.server;
  const term = getHighestTerm(view.state);
  if (server?.kind === 'replica' && (server.followsAs !== null || server.receiver !== null))
    return [
      createDecision({ kind: 'isolate' }, 'The primary is changing: stop receiving WAL from the old one.', {
        term,
      }),
    ];
  if (server?.kind === 'starting' && server.closed)
    return [
      createDecision(
        { kind: 'fence' },
        'This replica accepts no connections, so only a restart stops it from streaming from the old primary.',
        {
          term,
        },
      ),
    ];
  if (server?.kind !== 'stopped' || !hasRepairBackoffElapsed(view, nowMs)) return [];
  if (getLocalMemberReport(view)?.diskFailure !== undefined) return [];
  // Delay starting the server in two cases:
  // 1. The server was shut down cleanly. It counts as a vote while it is stopped, but not while it is starting.
  // 2. The server is the crashed primary, and the replicas can elect a successor without its vote. Crash recovery would
  //    compete with the replicas for CPU, and would keep this agent too busy to conclude the election.
  const isBeingReplaced = rule.primary === view.self && canReplacePrimary(view, rule, nowMs);
  const shouldDelayStart = (server.cleanShutdown && !server.crashed) || isBeingReplaced;
  const waitMs = shouldDelayStart ? view.config.electionTimeoutMs / 2 : 0;
  if (nowMs - view.local.observed.proposalAtMs < waitMs) return [];
  return [
    createDecision(
      { kind: 'start-isolated' },
      'The primary is changing: start as a replica without an upstream to see where its WAL ends.',
      { term },
    ),
  ];
}

/**
 * Concludes the election if there is a winner, or raises an alarm if the election has timed out. Any agent may do this,
 * using only the cluster state and the reports.
 */
function concludeElection(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const term = getHighestTerm(view.state);
  const votes = collectVotes(view, term, nowMs);
  const elapsedMs = nowMs - view.local.observed.proposalAtMs;
  const outcome = chooseWinner(view, rule, withoutStoppingCandidates(view, votes), nowMs);
  if (outcome.kind === 'winner') {
    if (shouldWaitForMoreVotes(view, rule, votes, nowMs)) return [];
    if (wouldOnlyStopReads(view, rule, outcome.winner, votes, nowMs))
      return outcome.winner.id === view.self ? [createAlarmDecision('writes-blocked')] : [];
    if (!hasStaggerDelayElapsed(view, view.local.observed.proposalAtMs, nowMs, view.state.proposal?.by)) return [];
    return [createWinnerDecision(view, rule, outcome, votes)];
  }
  if (elapsedMs < view.config.electionTimeoutMs) return [];
  if (outcome.kind === 'unelectable')
    return [createAlarmDecision('only-nofailover-holds-data', { holder: outcome.id, term })];
  const missing = Object.keys(view.state.members).filter(id => !votes.some(vote => vote.id === id));
  const inputs = { term, primary: rule.primary, missing: missing.join(', ') };
  // Suggest accepting data loss only if a missing member seems to be gone for good. A member that is merely slow or
  // still starting may yet vote with the newest commits.
  if (!missing.some(id => isMemberLost(view, id))) return [createAlarmDecision('election-waits', inputs)];
  return [createAlarmDecision(rule.acks === 0 ? 'needs-accept-data-loss' : 'election-needs-members', inputs)];
}

/**
 * Returns true if no member could be the winner's standby. Its term would then not be established, so it would serve
 * nothing, whereas it serves reads and logins as long as it is a replica.
 */
function wouldOnlyStopReads(
  view: AgentView,
  rule: QuorumRule,
  winner: ElectionVote,
  votes: readonly ElectionVote[],
  nowMs: number,
): boolean {
  if (!rule.established || !rule.cohort.includes(winner.id) || alwaysBlocksWhenAlone(view.state.durability))
    return false;
  const { cohort, acks } = chooseInitialCohort(view, rule, winner, votes);
  return acks > 0 && !cohort.some(id => isMemberLive(view, id, nowMs));
}

/**
 * A member whose service is stopping still votes. It can win only where it must pass on commits that the others lack,
 * which needs a voter that can succeed it. Alone it would begin a term that no other member can continue.
 */
function withoutStoppingCandidates({ state }: AgentView, votes: readonly ElectionVote[]): readonly ElectionVote[] {
  const staying = votes.filter(({ id }) => !isStopping(state.members[id]));
  if (staying.some(({ id, isPromotableNow }) => isPromotableNow && canBecomePrimary(state.members[id]))) return votes;
  return votes.map(vote => (staying.includes(vote) ? vote : { ...vote, isPromotableNow: false }));
}

/**
 * Returns true if the election should wait for more votes although it already has a winner. It waits for:
 * - The target of a switchover.
 * - Briefly, any live replica that has not voted, because only voters are put in the new term's initial cohort.
 */
function shouldWaitForMoreVotes(
  view: AgentView,
  rule: QuorumRule,
  votes: readonly ElectionVote[],
  nowMs: number,
): boolean {
  const elapsedMs = nowMs - view.local.observed.proposalAtMs;
  const voters = getVoterIds(votes);
  // In a switchover, wait for the requested target. The other voters may already form a quorum, and would elect a
  // different member.
  const requestedPrimary =
    view.state.proposal?.trigger === 'switchover' ? getRequestedPrimary(view.state.intent) : null;
  if (requestedPrimary !== null && !voters.has(requestedPrimary) && isExpectedToVote(view, requestedPrimary, nowMs))
    return elapsedMs < view.config.electionTimeoutMs;
  if (elapsedMs >= 2 * view.config.heartbeatMs) return false;
  // Only the old primary's vote shows that a switchover during a protection gap loses nothing.
  if (rule.protectionGap && view.state.proposal?.trigger === 'switchover' && !voters.has(rule.primary)) return true;
  return listPotentialVoters(view, rule, nowMs).some(
    id =>
      !voters.has(id) &&
      // Without a cohort, any replica may be the only one with the last commits.
      !(rule.acks > 0 && isSpared(view, id)) &&
      canBePrimaryOrSyncStandby(view.state.members[id]) &&
      getMemberReport(view, id)?.server.kind === 'replica',
  );
}

/**
 * Elections do not wait for a member that can be neither the primary nor a synchronous standby. A delayed replica, for
 * example, may not know where its WAL ends until it has replayed all of it.
 */
function canBePrimaryOrSyncStandby(spec: MemberSpec | undefined): boolean {
  return canBecomePrimary(spec) || canBeSyncStandby(spec);
}

/** Returns true for a replica outside the cohort whose replay a failover should not wait for (replay-conflict.ts). */
function isSpared(view: AgentView, id: MemberId): boolean {
  const { rule, intent } = view.state;
  return (
    isFarBehindInReplay(getMemberReport(view, id)) && !rule?.cohort.includes(id) && id !== getRequestedPrimary(intent)
  );
}

/** Returns true if the member is live and reports a server that is not absent, unresponsive or failing. */
function isExpectedToVote(view: AgentView, id: MemberId, nowMs: number): boolean {
  const kind = getMemberReport(view, id)?.server.kind;
  return (
    isMemberLive(view, id, nowMs) &&
    kind !== undefined &&
    kind !== 'absent' &&
    kind !== 'unresponsive' &&
    kind !== 'failing'
  );
}

type ElectionOutcome =
  | {
      readonly kind: 'winner';
      readonly winner: ElectionVote;
      readonly lostBytes: number;
      readonly isLossless: boolean;
      readonly justification: string;
    }
  | { readonly kind: 'unelectable'; readonly id: MemberId }
  | { readonly kind: 'none' };

/**
 * Chooses the voter with the most advanced WAL. A voter is electable if its spec allows it to become the primary
 * (`canBecomePrimary`) and it has no `wrongCopy`. The winner comes from the first of these sets that forms a quorum
 * and whose most advanced WAL is on an electable member that is live and running:
 * 1. The electable voters except the old primary and the spared replicas.
 * 2. The electable voters except the old primary.
 * 3. All electable voters.
 * 4. All voters.
 *
 * If no set yields a winner, `chooseWinnerWithDataLoss` is tried. If that also fails, and there is a quorum whose most
 * advanced WAL is on a member that is not electable, the outcome is `unelectable`.
 */
function chooseWinner(
  view: AgentView,
  rule: QuorumRule,
  votes: readonly ElectionVote[],
  nowMs: number,
): ElectionOutcome {
  const allowed = votes.filter(vote => canBecomePrimary(view.state.members[vote.id]));
  const electable = allowed.filter(vote => !vote.hasWrongCopy);
  const electableWithoutPrimary = electable.filter(vote => vote.id !== rule.primary);
  const current = electableWithoutPrimary.filter(vote => !isSpared(view, vote.id));
  for (const voteSet of [current, electableWithoutPrimary, electable, votes]) {
    if (!hasElectionQuorum(rule, getVoterIds(voteSet))) continue;
    const promotable = listMostAdvanced(voteSet).filter(vote => vote.isPromotableNow && electable.includes(vote));
    const withFreeSpace = promotable.filter(vote => vote.hasFreeSpace);
    const winner = breakTie(view, withFreeSpace.length > 0 ? withFreeSpace : promotable);
    if (!winner) continue;
    const gap = hasAllWalOfSwitchover(view, rule, votes, winner)
      ? null
      : (describeProtectionGap(rule, id => getMemberReport(view, id)) ?? describeUnobservedPeriod(view, rule));
    return {
      kind: 'winner',
      winner,
      lostBytes: gap === null ? 0 : (estimateLostWalBytes(view, rule, winner.walEnd) ?? 0),
      isLossless: gap === null,
      justification: `enough members answered (${voteSet.map(vote => vote.id).join(', ')})${gap === null ? '' : `, but ${gap}`}`,
    };
  }
  const lossyOutcome = chooseWinnerWithDataLoss(view, rule, votes, electable.length > 0 ? electable : allowed, nowMs);
  if (lossyOutcome) return lossyOutcome;
  if (!hasElectionQuorum(rule, getVoterIds(votes))) return { kind: 'none' };
  const unelectableVote = listMostAdvanced(votes).find(vote => !electable.includes(vote));
  return unelectableVote ? { kind: 'unelectable', id: unelectableVote.id } : { kind: 'none' };
}

/** After a clean shutdown, the old primary's WAL has every commit, whatever its settings were. */
function hasAllWalOfSwitchover(
  { state }: AgentView,
  rule: QuorumRule,
  votes: readonly ElectionVote[],
  winner: ElectionVote,
): boolean {
  return (
    state.proposal?.trigger === 'switchover' &&
    votes.some(({ id, walEnd }) => id === rule.primary && compareWalPositions(winner.walEnd, walEnd) >= 0)
  );
}

/**
 * Chooses among voters with the same WAL position: the operator's target first, then by priority, then by the WAL
 * left to replay, then by name. A member comes last if it is stopping, if its promotion has just failed, if it sorts
 * text differently, or if it lacks a library.
 */
function breakTie(view: AgentView, mostAdvancedVotes: readonly ElectionVote[]): ElectionVote | null {
  const requestedPrimary = getRequestedPrimary(view.state.intent);
  const failedWinner = view.state.rule?.established === false ? view.state.rule.primary : null;
  const primaryReport = view.state.rule && getMemberReport(view, view.state.rule.primary);
  const rank = (id: MemberId): number => {
    if (isStopping(view.state.members[id])) return -3000;
    if (id === requestedPrimary) return 1001;
    const report = getMemberReport(view, id);
    const isUnfit =
      hasOtherCollations(view.state, report, primaryReport) || lacksLibraryOfPrimary(report, primaryReport);
    return id === failedWinner ? -2000 : (view.state.members[id]?.priority ?? 0) - (isUnfit ? 1001 : 0);
  };
  const compare = ({ id: a }: ElectionVote, { id: b }: ElectionVote): number =>
    rank(b) - rank(a) || compareReplayBacklog(getMemberReport(view, a), getMemberReport(view, b)) || (a < b ? -1 : 1);
  return mostAdvancedVotes.toSorted(compare)[0] ?? null;
}

/**
 * Chooses a winner without a quorum, if the data loss is within the limit of `async` durability or an operator has
 * accepted the loss. If the old primary has not voted, its lease must expire first, because only then is the old
 * primary certain to have been fenced. Returns null if there is no such winner yet.
 */
function chooseWinnerWithDataLoss(
  view: AgentView,
  rule: QuorumRule,
  votes: readonly ElectionVote[],
  electable: readonly ElectionVote[],
  nowMs: number,
): ElectionOutcome | null {
  const isLossAccepted = isDataLossAccepted(view, rule);
  if (!isLossAccepted && !isFullyAsync(view, rule)) return null;
  if (
    !getVoterIds(votes).has(rule.primary) &&
    !(isLossAccepted && isOldPrimaryUnableToVote(view, rule, nowMs)) &&
    msSinceLastReport(view, rule.primary) < view.config.leaseMs + getLeaseClockDriftMarginMs(view)
  )
    return null;
  if (isLossAccepted && nowMs - view.local.observed.proposalAtMs < 4 * view.config.heartbeatMs) return null;
  const promotableVotes = electable.filter(
    vote =>
      vote.isPromotableNow &&
      (isLossAccepted || !vote.hasWrongCopy) &&
      (vote.id !== rule.primary || electable.length === 1),
  );
  const furthestWalEnd = findFurthestWalEnd(promotableVotes);
  if (furthestWalEnd === null) return null;
  const requestedPrimary = isLossAccepted ? getRequestedPrimary(view.state.intent) : null;
  const requestedVote = promotableVotes.find(vote => vote.id === requestedPrimary);
  const winner = requestedVote ?? breakTie(view, listMostAdvanced(promotableVotes))!;
  const knownLossBytes = estimateLostWalBytes(view, rule, winner.walEnd);
  const lostBytes = Math.max(knownLossBytes ?? 0, lagBytes(furthestWalEnd.lsn, winner.walEnd.lsn));
  if (!isLossAccepted && (knownLossBytes === null || knownLossBytes > view.state.durability.maxLossBytes)) return null;
  const justification = isLossAccepted
    ? `the operator accepted the loss of ${knownLossBytes === null ? 'an unknown number of' : lostBytes} bytes`
    : `asynchronous durability allows the loss of ${lostBytes} bytes`;
  return { kind: 'winner', winner, lostBytes, isLossless: false, justification };
}

function isDataLossAccepted({ state: { intent } }: AgentView, rule: QuorumRule): boolean {
  return intent?.kind === 'failover' && intent.acceptDataLoss && intent.fromTerm === rule.term;
}

function listMostAdvanced(votes: readonly ElectionVote[]): readonly ElectionVote[] {
  const furthest = findFurthestWalEnd(votes);
  return furthest === null ? [] : votes.filter(vote => compareWalPositions(vote.walEnd, furthest) === 0);
}

/**
 * Returns true if the old primary has no data, or has not started within `electionTimeoutMs` of the operator's request.
 * Its agent keeps the lease alive, but has promised the new term, and so will not start the server as a primary.
 */
function isOldPrimaryUnableToVote(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  const report = getMemberReport(view, rule.primary);
  if (report?.promisedTerm !== getHighestTerm(view.state) || report.operation !== null) return false;
  const hasHadTimeToStart = nowMs - view.local.observed.intentAtMs >= view.config.electionTimeoutMs;
  return report.server.kind === 'absent' || (report.server.kind === 'stopped' && hasHadTimeToStart);
}

/** Returns true if durability is `async` and neither this rule nor those in `rule.before` need acknowledgements. */
function isFullyAsync(view: AgentView, rule: QuorumRule): boolean {
  return (
    view.state.durability.mode === 'async' && rule.acks === 0 && rule.before.every(olderRule => olderRule.acks === 0)
  );
}

/**
 * Returns true if `async` durability would allow a failover, because an electable live replica lags by at most
 * `maxLossBytes`.
 */
export function canReplacePrimaryWithDataLoss(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  if (!isFullyAsync(view, rule)) return false;
  return listPotentialVoters(view, rule, nowMs).some(id => {
    const server = getMemberReport(view, id)?.server;
    if (server?.kind !== 'replica' || !canBecomePrimary(view.state.members[id])) return false;
    if (getMemberReport(view, id)?.wrongCopy || maySharePrimaryDiskFailure(view, rule, id, nowMs)) return false;
    const walEnd = server.walEnd ?? {
      timeline: server.timeline,
      lsn: server.receiveLsn ?? server.replayLsn ?? 0n,
      history: server.history,
    };
    const lossBytes = estimateLostWalBytes(view, rule, walEnd);
    return lossBytes !== null && lossBytes <= view.state.durability.maxLossBytes;
  });
}

function createWinnerDecision(
  view: AgentView,
  rule: QuorumRule,
  outcome: Extract<ElectionOutcome, { kind: 'winner' }>,
  votes: readonly ElectionVote[],
): AgentDecision {
  const { state } = view;
  const { winner, lostBytes, justification } = outcome;
  const nextRule = buildNextRule(view, rule, outcome, votes);
  const reason = describeElectionResult(winner.id, nextRule.term, justification);
  return createStateChangeDecision(buildElectedState(state, nextRule, reason, outcome, view.wallMs), reason, {
    term: nextRule.term,
    primary: winner.id,
    timeline: nextRule.timeline,
    cohort: nextRule.cohort.join(','),
    acks: nextRule.acks,
    recruits: votes.map(vote => vote.id).join(','),
    lostBytes,
  });
}

function buildNextRule(
  view: AgentView,
  rule: QuorumRule,
  { winner, isLossless }: Extract<ElectionOutcome, { kind: 'winner' }>,
  votes: readonly ElectionVote[],
): QuorumRule {
  const { cohort, acks } = chooseInitialCohort(view, rule, winner, votes);
  const term = getHighestTerm(view.state);
  const hasAllValues = hasShutdownCheckpoint(view.state, winner) && getDueSequenceAdvance(rule) !== 'all';
  const { timeline, lsn } = winner.walEnd;
  const server = getMemberReport(view, winner.id)?.server;
  // PostgreSQL forks after the last complete record. WAL that is not replayed yet may end inside one.
  const isForkKnown = server?.kind === 'replica' && server.replayLsn === lsn && server.timeline === timeline;
  const standbys = votes
    .filter(({ id, walEnd }) => cohort.includes(id) && isWalAncestor(walEnd, winner.walEnd))
    .map(({ id }) => id);
  return {
    term,
    primary: winner.id,
    cohort,
    acks,
    timeline: 1 + Math.max(rule.timeline, ...votes.map(vote => vote.walEnd.timeline)),
    established: false,
    before: [...(rule.established ? [] : rule.before), toCommitQuorum(rule)],
    ...(hasAllValues && { sequenceAdvance: { term, scope: 'copied' } }),
    ...(rule.established &&
      isLossless &&
      isForkKnown && { promotion: { term, timeline, lsn: formatLsn(lsn), standbys } }),
  };
}

/** Returns true if the winner has the last record that the old primary wrote, and not only its acknowledged commits. */
function hasShutdownCheckpoint({ proposal }: ClusterState, { walEnd }: ElectionVote): boolean {
  const checkpoint = proposal?.shutdownCheckpoint;
  return checkpoint?.timeline === walEnd.timeline && walEnd.lsn > parseLsn(checkpoint.lsn);
}

/**
 * Returns the new term's cohort and `acks`. The cohort consists of the running voters that may be synchronous standbys
 * and can stream from the winner without a rewind or a long replay, which would delay establishing the term. If no
 * voter qualifies and the primary must not be alone, all eligible members form the cohort, so that commits wait until
 * a replica returns. With `async` durability the cohort is empty.
 */
function chooseInitialCohort(
  view: AgentView,
  rule: QuorumRule,
  winner: ElectionVote,
  votes: readonly ElectionVote[],
): { readonly cohort: readonly MemberId[]; readonly acks: number } {
  const { durability, members } = view.state;
  if (durability.mode === 'async') return { cohort: [], acks: 0 };
  const canFollowWinner = (walEnd: WalPosition): boolean => isWalAncestor(walEnd, winner.walEnd);
  const eligibleVoters = votes
    .filter(
      vote =>
        vote.id !== winner.id &&
        !isSpared(view, vote.id) &&
        !vote.hasWrongCopy &&
        vote.isPromotableNow &&
        canBeSyncStandby(members[vote.id]) &&
        canFollowWinner(vote.walEnd),
    )
    .map(vote => vote.id);
  const cohort = filterSyncStandbysByZone(view.state, winner.id, eligibleVoters);
  // With `whenAlone: auto`, a cluster that has had no standby yet, or has given its standbys up, waits for none.
  const expectsStandby = alwaysBlocksWhenAlone(durability) || (rule.acks > 0 && !isDataLossAccepted(view, rule));
  if (cohort.length === 0 && expectsStandby && blocksWhenAlone(view.state, winner.id))
    return chooseBlockingSyncQuorum(view.state, winner.id);
  return { cohort: cohort.toSorted(), acks: Math.min(durability.acks, cohort.length) };
}

function buildElectedState(
  state: ClusterState,
  rule: QuorumRule,
  reason: string,
  { lostBytes, isLossless }: Extract<ElectionOutcome, { kind: 'winner' }>,
  wallMs: number,
): ClusterState {
  const { proposal } = state;
  const record: TermRecord = {
    term: rule.term,
    primary: rule.primary,
    timeline: rule.timeline,
    trigger: proposal?.trigger ?? 'operator',
    reason,
    cause: proposal?.cause,
    isLossless,
    detectMs: proposal?.noticedMs ?? null,
    raisedAtMs: proposal?.atMs ?? wallMs,
    electedAtMs: wallMs,
    promotedAtMs: null,
    establishedAtMs: null,
    lostBytes,
  };
  return { ...state, rule, intent: null, history: [...state.history, record].slice(-MAX_TERM_RECORDS) };
}
