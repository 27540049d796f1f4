// The election of a new primary. It guarantees that the winner has every acknowledged commit, and that the old primary can acknowledge no more.
//
// There is no coordinator, and members exchange no messages. Each agent reads the cluster state and the members' reports from the store, and any agent may take the next step:
//
// 1. Propose. A member that suspects the primary raises the term by compare-and-swap (`triggers.ts`).
// 2. Promise. Every member that sees the new term durably promises to reject WAL from older terms. The old primary, if it sees the term, is fenced (`fencing.ts`).
// 3. Vote. Each member stops streaming and reports where its WAL ends. That report is its vote (`votes.ts`). Unlike in Raft, a vote names no candidate.
// 4. Elect. Once the voters form a quorum, the voter with the most advanced WAL wins. An agent writes the new rule (primary, cohort and timeline) by compare-and-swap, so a term has at most one winner.
// 5. Establish. The winner is promoted. Routers use it only after `acks` members of its cohort have flushed the promotion point (`primary/running-primary.ts`).
//
// Safety follows from quorum intersection. A commit is acknowledged once `acks` members of the cohort (the synchronous standbys) have flushed it, and a quorum is either the old primary itself or `cohort.length - acks + 1` members of the cohort. With a cohort of {B, C} and `acks` 1, for example, both B and C must vote. So at least one voter has each acknowledged commit, and too few replicas remain for the old primary to get another acknowledgement, even if it is partitioned and still running. Until a term is established its cohort may lack older commits, so the next election must also have a quorum under the preceding rules (`hasElectionQuorum`).
//
// This argument does not depend on clocks; timeouts only decide when an election starts and how long it waits for more votes. The exception is an election without a quorum, which `async` durability or `--accept-data-loss` allows. It waits for the old primary's lease to expire, and records how much WAL was lost.

import type { ClusterState, MemberId, MemberSpec, Rule, TermRecord, WalPosition } from '../cluster/index.ts';
import { comparePositions, HISTORY_LIMIT, isAncestor, lagBytes, mayElect } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { alarm } from './alarms.ts';
import {
  ackRule,
  askedTerm,
  changeStore,
  couldReplace,
  decision,
  isGone,
  isLive,
  isMyTurn,
  leaseMarginMs,
  liveCandidates,
  mayLead,
  maySync,
  repairDue,
  reportOf,
  selfReport,
  silenceMs,
  wishedLeader,
} from './facts.ts';
import { furthest, idsOf, knownLossBytes, type Recruit, recruitsOf } from './recruits.ts';
import type { View } from './view.ts';
import { countedByZone } from './zones.ts';

/** Returns this member's steps in a running election: conclude it if possible, and prepare its own vote. */
export function takePartInElection(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  return [...endElection(view, rule, nowMs), ...answerElection(view, rule, nowMs)];
}

/** Brings the local server into a state in which it can vote: an isolated replica whose end of WAL is certain. The member's next report then serves as its vote. */
function answerElection(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const server = selfReport(view)?.server;
  const term = askedTerm(view.state);
  if (server?.kind === 'replica' && (server.followsAs !== null || server.receiver !== null))
    return [decision({ kind: 'isolate' }, `Election for term ${term}: stop receiving WAL from the old primary.`, { term })];
  if (server?.kind === 'starting' && server.closed)
    return [
      decision({ kind: 'fence' }, `Election for term ${term}: this replica accepts no connections, so restart it to stop streaming.`, {
        term,
      }),
    ];
  if (server?.kind !== 'stopped' || !repairDue(view, nowMs)) return [];
  // Delay the start in two cases. A cleanly stopped server has already voted, and starting it would withdraw that vote for a while. A crashed primary whose replicas can elect without it would only compete with them for CPU, and its agent would be too busy to conclude the election that it proposed.
  const isReplaced = rule.primary === view.self && !isStalled(view) && couldReplace(view, rule, nowMs);
  const isNeedless = (server.cleanShutdown && !server.crashed) || isReplaced;
  const waitMs = isNeedless ? view.config.electionTimeoutMs / 2 : 0;
  if (nowMs - view.local.seen.proposalAtMs < waitMs) return [];
  return [
    decision({ kind: 'start-isolated' }, `Election for term ${term}: start as an isolated replica to see where its WAL ends.`, { term }),
  ];
}

/** Concludes the election if there is a winner, or raises an alarm if it has timed out. Any agent may do this, using only the cluster state and the reports. */
function endElection(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const term = askedTerm(view.state);
  const recruits = recruitsOf(view, term, nowMs);
  const sinceMs = nowMs - view.local.seen.proposalAtMs;
  const choice = choose(view, rule, recruits, nowMs);
  if (choice.kind === 'winner') {
    if (awaitsMore(view, rule, recruits, nowMs)) return [];
    if (!isMyTurn(view, view.local.seen.proposalAtMs, nowMs, view.state.proposal?.by)) return [];
    return [elect(view, rule, choice, recruits)];
  }
  if (sinceMs < view.config.electionTimeoutMs) return [];
  if (choice.kind === 'barred') return [alarm('only-nofailover-holds-data', { member: choice.id, term })];
  const missing = Object.keys(view.state.members).filter(id => !recruits.some(recruit => recruit.id === id));
  const inputs = { term, missing: missing.join(', ') };
  // A member that is merely slow or still starting may have the newest commits, so do not suggest accepting data loss.
  if (!missing.some(id => isGone(view, id))) return [alarm('election-waits', inputs)];
  return [alarm(rule.acks === 0 ? 'needs-accept-data-loss' : 'election-needs-members', inputs)];
}

/** Returns true if the election should wait although it has a winner. It waits briefly for live replicas that have not voted, because they will form the new cohort. It waits longer for a primary that stepped down only to get a different cohort, because its recent WAL would be discarded under another primary. */
function awaitsMore(view: View, rule: Rule, recruits: readonly Recruit[], nowMs: number): boolean {
  const sinceMs = nowMs - view.local.seen.proposalAtMs;
  const answered = idsOf(recruits);
  if (isStalled(view) && !answered.has(rule.primary) && canAnswer(view, rule.primary, nowMs))
    return sinceMs < view.config.electionTimeoutMs;
  // In a switchover, wait for the requested target. The other voters may already form a quorum, and would elect a different member.
  const wish = view.state.proposal?.trigger === 'switchover' ? wishedLeader(view.state.intent) : null;
  if (wish !== null && !answered.has(wish) && canAnswer(view, wish, nowMs)) return sinceMs < view.config.electionTimeoutMs;
  if (sinceMs >= 2 * view.config.heartbeatMs) return false;
  return liveCandidates(view, rule, nowMs).some(
    id => !answered.has(id) && isOfUse(view.state.members[id]) && reportOf(view, id)?.server.kind === 'replica',
  );
}

/** Elections do not wait for a member that can do neither, such as a delayed replica, which may not know its end of WAL until it has replayed everything. */
function isOfUse(spec: MemberSpec | undefined): boolean {
  return mayLead(spec) || maySync(spec);
}

/** Returns true if this election started because the previous term could not be established, rather than because its primary failed. */
function isStalled(view: View): boolean {
  return view.state.proposal?.trigger === 'election-stalled';
}

function canAnswer(view: View, id: MemberId, nowMs: number): boolean {
  const kind = reportOf(view, id)?.server.kind;
  return isLive(view, id, nowMs) && kind !== undefined && kind !== 'absent' && kind !== 'unresponsive' && kind !== 'failing';
}

type Choice =
  | { readonly kind: 'winner'; readonly winner: Recruit; readonly lostBytes: number; readonly why: string }
  | { readonly kind: 'barred'; readonly id: MemberId }
  | { readonly kind: 'none' };

/** Chooses the voter with the most advanced WAL from a set of voters that forms a quorum. The old primary (unless its term merely stalled) and unelectable members are left out if the others form a quorum without them. */
function choose(view: View, rule: Rule, recruits: readonly Recruit[], nowMs: number): Choice {
  const leaders = recruits.filter(recruit => mayLead(view.state.members[recruit.id]));
  const others = leaders.filter(recruit => recruit.id !== rule.primary);
  for (const set of isStalled(view) ? [leaders, recruits] : [others, leaders, recruits]) {
    if (!mayElect(rule, idsOf(set))) continue;
    const end = furthest(set)!;
    const best = set.filter(recruit => comparePositions(recruit.end, end) === 0);
    const able = best.filter(recruit => recruit.ready && mayLead(view.state.members[recruit.id]));
    const roomy = able.filter(recruit => recruit.hasRoom);
    const winner = preferred(view, roomy.length > 0 ? roomy : able);
    if (winner) return { kind: 'winner', winner, lostBytes: 0, why: `enough members answered (${set.map(r => r.id).join(', ')})` };
  }
  const lossy = chooseWithLoss(view, rule, recruits, leaders, nowMs);
  if (lossy) return lossy;
  if (!mayElect(rule, idsOf(recruits))) return { kind: 'none' };
  const barred = recruits.find(
    recruit => !mayLead(view.state.members[recruit.id]) && comparePositions(recruit.end, furthest(recruits)!) === 0,
  );
  return barred ? { kind: 'barred', id: barred.id } : { kind: 'none' };
}

/** Chooses among voters with the same WAL position: the operator's target first, then by priority, then by name. */
function preferred(view: View, best: readonly Recruit[]): Recruit | null {
  const wish = wishedLeader(view.state.intent);
  const rank = (id: MemberId): number => (id === wish ? 1001 : (view.state.members[id]?.priority ?? 0));
  return best.toSorted((a, b) => rank(b.id) - rank(a.id) || (a.id < b.id ? -1 : 1))[0] ?? null;
}

/** Chooses a winner without a quorum, if the loss is within the limit of `async` durability or an operator has accepted it. Unless the old primary has voted, this waits until its lease has expired and it must have fenced itself. Returns null if there is no such winner yet. */
function chooseWithLoss(view: View, rule: Rule, recruits: readonly Recruit[], leaders: readonly Recruit[], nowMs: number): Choice | null {
  const intent = view.state.intent;
  const accepted = intent?.kind === 'failover' && intent.acceptDataLoss && intent.fromTerm === rule.term;
  if (!accepted && !isAsync(view, rule)) return null;
  if (!idsOf(recruits).has(rule.primary) && silenceMs(view, rule.primary) < view.config.leaseMs + leaseMarginMs(view)) return null;
  if (accepted && nowMs - view.local.seen.proposalAtMs < 4 * view.config.heartbeatMs) return null;
  const ready = leaders.filter(recruit => recruit.ready && (recruit.id !== rule.primary || leaders.length === 1));
  const end = furthest(ready);
  if (end === null) return null;
  const wished = accepted ? ready.find(recruit => recruit.id === intent.to) : undefined;
  const winner =
    wished ??
    preferred(
      view,
      ready.filter(recruit => comparePositions(recruit.end, end) === 0),
    )!;
  const known = knownLossBytes(view, rule, winner.end);
  const lostBytes = Math.max(known ?? 0, lagBytes(end.lsn, winner.end.lsn));
  if (accepted)
    return {
      kind: 'winner',
      winner,
      lostBytes,
      why: `the operator accepted the loss of ${known === null ? 'an unknown number of' : lostBytes} bytes`,
    };
  if (known === null || known > view.state.durability.maxLossBytes) return null;
  return { kind: 'winner', winner, lostBytes, why: `asynchronous durability allows the loss of ${lostBytes} bytes` };
}

function isAsync(view: View, rule: Rule): boolean {
  return view.state.durability.mode === 'async' && rule.acks === 0 && rule.before.every(older => older.acks === 0);
}

/** Returns true if `async` durability would allow a live replica to replace a lost primary, because its lag is within `maxLossBytes`. */
export function couldReplaceWithLoss(view: View, rule: Rule, nowMs: number): boolean {
  if (!isAsync(view, rule)) return false;
  return liveCandidates(view, rule, nowMs).some(id => {
    const server = reportOf(view, id)?.server;
    if (server?.kind !== 'replica' || !mayLead(view.state.members[id])) return false;
    const end = server.walEnd ?? { timeline: server.timeline, lsn: server.receiveLsn ?? server.replayLsn ?? 0n, history: server.history };
    const lossBytes = knownLossBytes(view, rule, end);
    return lossBytes !== null && lossBytes <= view.state.durability.maxLossBytes;
  });
}

function elect(view: View, rule: Rule, choice: Extract<Choice, { kind: 'winner' }>, recruits: readonly Recruit[]): Decision {
  const { state } = view;
  const { winner, lostBytes, why } = choice;
  const next = newRule(view, rule, winner, recruits);
  const reason = `${winner.id} is elected for term ${next.term}: it has the newest WAL of the candidates, and ${why}.`;
  return changeStore(electedState(state, next, reason, lostBytes, view.wallMs), reason, {
    term: next.term,
    primary: winner.id,
    timeline: next.timeline,
    cohort: next.cohort.join(','),
    acks: next.acks,
    recruits: recruits.map(recruit => recruit.id).join(','),
    lostBytes,
  });
}

function newRule(view: View, rule: Rule, winner: Recruit, recruits: readonly Recruit[]): Rule {
  const { cohort, acks } = newCohort(view, winner, recruits);
  return {
    term: askedTerm(view.state),
    primary: winner.id,
    cohort,
    acks,
    timeline: 1 + Math.max(rule.timeline, ...recruits.map(recruit => recruit.end.timeline)),
    established: false,
    before: [...(rule.established ? [] : rule.before), ackRule(rule)],
  };
}

/** Returns the new term's cohort: the running voters that can follow the winner without a rewind. A member that needs a rewind would delay establishing the term. */
function newCohort(
  view: View,
  winner: Recruit,
  recruits: readonly Recruit[],
): { readonly cohort: readonly MemberId[]; readonly acks: number } {
  const { durability, members } = view.state;
  if (durability.mode === 'async') return { cohort: [], acks: 0 };
  const follows = (end: WalPosition): boolean => isAncestor(end, winner.end);
  const able = recruits.filter(r => r.id !== winner.id && r.ready && maySync(members[r.id]) && follows(r.end)).map(r => r.id);
  let cohort = countedByZone(view.state, winner.id, able);
  if (cohort.length === 0 && durability.whenAlone === 'block') {
    const all = Object.keys(members).filter(id => id !== winner.id && maySync(members[id]));
    cohort = countedByZone(view.state, winner.id, all);
  }
  return { cohort: cohort.toSorted(), acks: Math.min(durability.acks, cohort.length) };
}

function electedState(state: ClusterState, rule: Rule, reason: string, lostBytes: number, wallMs: number): ClusterState {
  const { proposal } = state;
  const record: TermRecord = {
    term: rule.term,
    primary: rule.primary,
    timeline: rule.timeline,
    trigger: proposal?.trigger ?? 'operator',
    reason,
    detectMs: proposal?.noticedMs ?? null,
    raisedAtMs: proposal?.atMs ?? wallMs,
    electedAtMs: wallMs,
    promotedAtMs: null,
    establishedAtMs: null,
    lostBytes,
  };
  return { ...state, rule, intent: null, history: [...state.history, record].slice(-HISTORY_LIMIT) };
}
