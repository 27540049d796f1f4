// Keeps a replaced primary from answering reads after its successor has acknowledged a commit.
//
// A router that has lost the store does not learn of an election. It trusts its view (its copy of the cluster state)
// for `viewLifetimeMs` after the last confirmation, which comes from the store or from a commit on the primary. Neither
// confirms the old primary once the next rule is stored, so a successor that acknowledges nothing for a lifetime after
// it has seen that rule outlasts every view. It is promoted meanwhile, with synchronous standbys that do not exist.
// Those do not stop a direct client that has lowered synchronous_commit, and so has given up this guarantee.
//
// This rests on the rates of clocks, though not on their readings. `test/model` checks the rest with `views=1`.

import type { MemberReport, QuorumRule } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getMemberReport } from '../model/view-queries.ts';

/** An agent's clock may run this much faster than a router's. */
const MAX_CLOCK_RATE_RATIO = 1.05;

/** Returns for how many milliseconds after the election the rule's primary must acknowledge no commit. */
export function getViewWaitMs(view: AgentView, rule: QuorumRule): number {
  // Routers have never used the primaries of the later terms in `before`, which were not established.
  const old = rule.before[0]?.primary;
  const isGone = old === undefined || old === rule.primary || hasStoppedForGood(getMemberReport(view, old), rule.term);
  return isGone ? 0 : MAX_CLOCK_RATE_RATIO * view.config.viewLifetimeMs;
}

/** Returns true if a router may still send reads to a replaced primary, and that server may still answer them. */
export function mayOldPrimaryServeReads(view: AgentView, nowMs: number): boolean {
  const { rule } = view.state;
  return rule !== null && nowMs - view.local.observed.ruleAtMs < getViewWaitMs(view, rule);
}

/**
 * After its promise, a member does not start as the primary of an older term. An earlier start may still be running.
 */
function hasStoppedForGood(report: MemberReport | null, term: number): boolean {
  if (report?.promisedTerm !== term) return false;
  const { kind } = report.server;
  return kind === 'replica' || ((kind === 'stopped' || kind === 'absent') && report.operation?.kind !== 'starting');
}
