// An election finds every acknowledged commit only if the servers really ran with the settings that Understudy wrote.
// A period in which one did not is a protection gap. The primary's agent records it in the rule (the stored primary and
// its cohort of synchronous standbys), where it outlasts that agent. A gap does not change who is elected, only whether
// the election is called lossless.

import type { Lsn, MemberId, MemberReport, QuorumRule } from '../../cluster/index.ts';
import { formatLsn, parseLsn } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  createStateChangeDecision,
  getActivePrimary,
  getMemberReport,
  isElectionInProgress,
} from '../model/view-queries.ts';
import { countMembersFlushedTo } from './cohort.ts';
import { doElectionAndCommitQuorumsOverlap } from './cohort-plan.ts';
import { NONEXISTENT_STANDBY, parseSynchronousStandbyNames, parseSyncQuorum } from './synchronous-names.ts';

type ReportLookup = (id: MemberId) => MemberReport | null | undefined;

/** Returns true if an election under `rule` finds each commit that this synchronous_standby_names lets through. */
export function areSynchronousNamesSafe(rule: QuorumRule, names: string): boolean {
  if (rule.acks === 0 || parseSynchronousStandbyNames(names)?.names.join() === NONEXISTENT_STANDBY) return true;
  const quorum = parseSyncQuorum(names, rule.term);
  return quorum !== null && doElectionAndCommitQuorumsOverlap(rule, quorum);
}

/** Returns a clause that says why the cohort may lack acknowledged commits, or null if there is no gap. */
export function describeProtectionGap(rule: QuorumRule, getReport: ReportLookup): string | null {
  const settings = formatUnsafeSettings(rule, getReport);
  if (settings !== '') return `settings were overridden (${settings})`;
  return rule.protectionGap
    ? `settings were overridden (${rule.protectionGap.settings}), and the replicas may lack commits of that time`
    : null;
}

/** A walreceiver notices the loss of the primary's machine well within this time. */
const MAX_UNOBSERVED_MS = 5000;

/** Returns a clause if this synchronous standby streamed from the primary long after its last readable report. */
export function describeUnobservedPeriod({ self, members, local }: AgentView, rule: QuorumRule): string | null {
  if (members[rule.primary]?.report.isUnreadable) return `the reports of ${rule.primary} could not be read`;
  const reportedAtMs = members[rule.primary]?.lastSeenAtMs ?? local.startedAtMs;
  return rule.cohort.includes(self) && (local.lastStreamedAtMs[self] ?? 0) - reportedAtMs > MAX_UNOBSERVED_MS
    ? `${rule.primary} ran without reports on its settings`
    : null;
}

function formatUnsafeSettings({ primary, cohort }: QuorumRule, getReport: ReportLookup): string {
  return [primary, ...cohort]
    .flatMap(id => getReport(id)?.unsafeSettings?.map(name => `${name} on ${id}`) ?? [])
    .join(', ');
}

/**
 * Returns the primary's next change of the record: open the gap, note where the WAL ended after the repair, and close
 * the gap when `acks` members of the cohort have flushed that WAL. No server is touched, so a pause does not stop this.
 */
export function recordProtectionGap(view: AgentView): readonly AgentDecision[] {
  const { state, self, local } = view;
  if (state.rule?.primary !== self || state.standby || local.busy || isElectionInProgress(state)) return [];
  const { protectionGap: gap, ...rule } = state.rule;
  const store = (protectionGap: QuorumRule['protectionGap'], reason: string): readonly AgentDecision[] => [
    createStateChangeDecision({ ...state, rule: protectionGap ? { ...rule, protectionGap } : rule }, reason),
  ];
  const settings = formatUnsafeSettings(rule, id => getMemberReport(view, id));
  if (settings !== '')
    return gap && gap.endLsn === undefined
      ? []
      : store({ settings }, `Settings were overridden (${settings}), so acknowledged commits can be lost.`);
  const server = getActivePrimary(getMemberReport(view, self), rule);
  if (!gap || !server?.synchronousNamesInForce) return [];
  // With synchronous_commit = off, acknowledged commits may lie beyond the flush position.
  const walEndLsn = toRecordEnd(server.insertLsn);
  const endLsn = gap.endLsn === undefined ? null : parseLsn(gap.endLsn);
  // A crash may have shortened the WAL.
  if (endLsn === null || endLsn > walEndLsn)
    return store({ ...gap, endLsn: formatLsn(walEndLsn) }, 'The overridden settings are in force again.');
  return server.flushLsn >= endLsn && countMembersFlushedTo(server, rule, rule.cohort, endLsn) >= rule.acks
    ? store(undefined, 'The commits that were made with overridden settings are now as safe as all others.')
    : [];
}

/**
 * On an empty page the insert position lies after the header, which no flush reaches until more WAL is written. The
 * header has 24 bytes, or 40 at the start of a segment, whose size is a multiple of 1 MiB (xlog_internal.h).
 */
function toRecordEnd(insertLsn: Lsn): Lsn {
  const offset = insertLsn % 8192n;
  return offset === 24n || insertLsn % 2n ** 20n === 40n ? insertLsn - offset : insertLsn;
}
