// Keeps a replaced primary from answering reads after its successor has acknowledged a commit.
//
// A router that has lost the store does not learn of an election. It trusts its view (its copy of the cluster state)
// for `viewLifetimeMs` after the last confirmation, which comes from the store or from a commit on the primary. Neither
// confirms the old primary once a quorum has voted, so an election that waits a lifetime longer outlasts every view.
// The wait precedes the new rule, because quorum reads go on only under an established one.
//
// This rests on the rates of clocks, though not on their readings. `test/model` checks the rest with `views=1`.

import { hasElectionQuorum, type MemberReport, type QuorumRule } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getHighestTerm, getMemberReport } from '../model/view-queries.ts';
import { type ElectionVote, getVoterIds } from './votes.ts';

/** An agent's clock may run this much faster than a router's. */
const MAX_CLOCK_RATE_RATIO = 1.05;

/** Returns true if a router may still send reads to the rule's primary, and that server may still answer them. */
export function mayOldPrimaryServeReads(
  view: AgentView,
  rule: QuorumRule,
  votes: readonly ElectionVote[],
  nowMs: number,
): boolean {
  const term = getHighestTerm(view.state);
  // Routers have never used the primary of a term that is not established.
  if (!rule.established || hasStoppedForGood(getMemberReport(view, rule.primary), term)) return false;
  const waitMs = MAX_CLOCK_RATE_RATIO * view.config.viewLifetimeMs;
  const oldVotes = votes.filter(({ id }) => {
    const vote = view.members[id]?.vote;
    return vote?.term === term && nowMs - vote.sinceMs >= waitMs;
  });
  // An election that accepts data loss has no quorum.
  return oldVotes.length < votes.length && !hasElectionQuorum(rule, getVoterIds(oldVotes));
}

/**
 * After its promise, a member does not start as the primary of an older term. An earlier start may still be running.
 */
function hasStoppedForGood(report: MemberReport | null, term: number): boolean {
  if (report?.promisedTerm !== term) return false;
  const { kind } = report.server;
  return kind === 'replica' || ((kind === 'stopped' || kind === 'absent') && report.operation?.kind !== 'starting');
}
