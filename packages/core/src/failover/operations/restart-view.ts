// Condenses the cluster state and the members' reports into a `RollingRestartView`. That view is used to plan a rolling
// restart and to move a member.
//
// Each election starts a new term. The state's `rule` names the current term's primary and its synchronous standbys,
// which are called the cohort. The rule is `established` once the last failover has completed.

import type { ClusterState, MemberId, MemberReport, MemberSpec, QuorumRule } from '../../cluster/index.ts';
import {
  getConfirmedTerm,
  hasOtherCollations,
  lacksLibraryOfPrimary,
  parseAnyApplicationName,
} from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import {
  canBecomePrimary,
  getActivePrimary,
  hasForeignSystemId,
  isDelayingReplay,
  isElectionInProgress,
} from '../model/view-queries.ts';
import { shouldBeSyncStandby } from '../replication/zones.ts';
import type { RollingRestartMember, RollingRestartView } from './rolling-restart.ts';

/** Which servers a rolling restart applies to. */
export type RollingRestartScope =
  /** Servers that have settings pending a restart. */
  | { readonly kind: 'pending' }
  /** Servers that run a different minor version from the installed one. */
  | { readonly kind: 'upgrade' }
  /** Specific postmasters, identified by member and start time. */
  | { readonly kind: 'postmasters'; readonly startedAtMs: Readonly<Record<MemberId, number>> };

/** Builds the input for `nextRestartStep` from the cluster state and the reports of live members. */
export function buildRollingRestartView(
  state: ClusterState,
  reports: LiveMemberReports,
  scope: RollingRestartScope,
): RollingRestartView {
  const { rule } = state;
  const specs = Object.values(state.members).filter(({ lifecycle }) => lifecycle === 'member');
  specs.sort((a, b) => b.priority - a.priority || (a.id < b.id ? -1 : 1));
  const writablePrimary =
    rule !== null && isAcceptingWrites(state, rule, reports.get(rule.primary)) ? rule.primary : null;
  return {
    primary: writablePrimary,
    acks: rule?.acks ?? 0,
    usesQuorum: state.durability.mode === 'quorum',
    members: rule === null ? [] : specs.map(spec => toRollingRestartMember(state, rule, spec, reports, scope)),
  };
}

/** Returns true if routers may use the rule's primary, given that member's report. */
export function isAcceptingWrites(state: ClusterState, rule: QuorumRule, report: MemberReport | undefined): boolean {
  return (
    rule.established &&
    !isElectionInProgress(state) &&
    report !== undefined &&
    getConfirmedTerm(report) === rule.term &&
    getActivePrimary(report, rule) !== null
  );
}

function toRollingRestartMember(
  state: ClusterState,
  rule: QuorumRule,
  spec: MemberSpec,
  reports: LiveMemberReports,
  scope: RollingRestartScope,
): RollingRestartMember {
  const report = reports.get(spec.id);
  const healthProblem =
    report === undefined
      ? 'not responding'
      : (describeUnknownPendingRestart(scope, report) ?? describeHealthProblem(state, rule, spec, report));
  const isDue = report !== undefined && needsRestart(scope, report, reports.get(rule.primary));
  const differs = hasOtherCollations(state, report, reports.get(rule.primary));
  const failure = report?.findings?.find(({ code }) => code === 'maintenance-failing')?.words;
  return {
    id: spec.id,
    needsRestart: isDue,
    isHealthy: healthProblem === null,
    healthProblem,
    isSyncStandby: rule.cohort.includes(spec.id),
    isElectable: canBecomePrimary(spec),
    lacksLibraries: lacksLibraryOfPrimary(report, reports.get(rule.primary)),
    limits: report?.limits ?? null,
    hasReplayedPrimaryLimits: hasReplayedPrimaryStartup(report, reports.get(rule.primary)),
    areCollationsUnchecked: report?.collations === null || (differs && !report?.usedLibraries),
    collationFailure: failure?.includes('collation') ? failure : undefined,
    hasOtherCollations: differs,
  };
}

/** Returns a message if the report does not show yet whether the member needs a restart, and otherwise null. */
function describeUnknownPendingRestart(scope: RollingRestartScope, report: MemberReport): string | null {
  return scope.kind === 'pending' && report.pendingRestart === undefined ? 'not checked yet' : null;
}

/** Returns a short description of what is wrong with the member, or null if it is healthy. */
function describeHealthProblem(
  state: ClusterState,
  rule: QuorumRule,
  spec: MemberSpec,
  report: MemberReport,
): string | null {
  const { server } = report;
  if (hasForeignSystemId(state, report)) return 'of another cluster';
  if (report.operation !== null && report.operation.kind !== 'reconfiguring') return report.operation.kind;
  if (spec.id === rule.primary) return isAcceptingWrites(state, rule, report) ? null : 'not accepting writes yet';
  if (server.kind !== 'replica') return server.kind;
  const parsedApplicationName = server.followsAs === null ? null : parseAnyApplicationName(server.followsAs);
  if (parsedApplicationName?.term !== rule.term || !(server.receiver?.streaming || isDelayingReplay(spec, server)))
    return 'not streaming yet';
  return rule.cohort.includes(spec.id) || !shouldBeSyncStandby(state, rule, spec)
    ? null
    : 'not a synchronous standby yet';
}

/**
 * Returns the settings that a restart of the member would change. The report's own list lacks the hot standby limits
 * that the agent has raised at startup, because it depends on the primary whether the agent would raise them again.
 */
export function listPendingRestart(report: MemberReport, primary: MemberReport | undefined): readonly string[] {
  const { pendingRestart = [], limits } = report;
  const required = primary?.server.kind === 'primary' && primary.limits;
  if (!limits || !required) return pendingRestart;
  const changed = Object.entries(limits.configured).filter(([name, configured]) => {
    const minimum = Math.min(required.running[name] ?? 0, required.configured[name] ?? 0);
    return Math.max(configured, minimum) !== limits.running[name];
  });
  return [...new Set([...pendingRestart, ...changed.map(([name]) => name)])];
}

function needsRestart(scope: RollingRestartScope, report: MemberReport, primary: MemberReport | undefined): boolean {
  switch (scope.kind) {
    case 'pending':
      return listPendingRestart(report, primary).length > 0;
    case 'upgrade':
      return runsOutdatedVersion(report);
    case 'postmasters':
      return scope.startedAtMs[report.id] !== undefined && scope.startedAtMs[report.id] === report.startedAtMs;
    default:
      return scope satisfies never;
  }
}

function runsOutdatedVersion({ serverVersion, installedVersion = null }: MemberReport): boolean {
  return serverVersion !== null && installedVersion !== null && serverVersion !== installedVersion;
}

/**
 * Returns false if the replica has not yet replayed the WAL that the primary wrote at startup, which ends before the
 * primary's `openLsn`. That WAL records the primary's values of settings such as max_connections. Until the replica has
 * replayed it, the replica's settings must be at least as high as the primary's previous values.
 */
function hasReplayedPrimaryStartup(replica: MemberReport | undefined, primary: MemberReport | undefined): boolean {
  if (replica?.server.kind !== 'replica') return true;
  const openLsn = primary?.openLsn ?? null;
  return openLsn === null || (replica.server.replayLsn !== null && replica.server.replayLsn >= openLsn);
}

/** Returns the PostgreSQL major version of a server_version_num. */
export function toMajorVersion(version: number): number {
  return Math.floor(version / 10_000);
}

/**
 * Returns the first member whose installed binaries have a different major version from its running server, or null if
 * there is none. After a restart, those binaries could not open the member's data directory.
 */
export function findMajorVersionMismatch(
  reports: LiveMemberReports,
): { readonly id: MemberId; readonly running: number; readonly installed: number } | null {
  for (const [id, { serverVersion, installedVersion = null }] of reports) {
    if (serverVersion === null || installedVersion === null) continue;
    const [running, installed] = [toMajorVersion(serverVersion), toMajorVersion(installedVersion)];
    if (running !== installed) return { id, running, installed };
  }
  return null;
}
