// Builds the parts of the status document that are specific to a standby cluster: its replication status, its lag and
// its overall health (the `verdict` field). The "source" is the cluster from which the standby cluster replicates. The
// "leader" is the member of the standby cluster that connects to the source.

import {
  findForkPoint,
  formatBytes,
  formatSourceAddress,
  formatSourceHosts,
  type Lsn,
  lagBytes,
  type MemberReport,
  type QuorumRule,
  type StandbyClusterSpec,
} from '@understudy/core/cluster';
import {
  describeDifferencesFromSource,
  findFurthestSourceWalPosition,
  getReplicaWalPosition,
  type LiveMemberReports,
} from '@understudy/core/failover';
import type { LagTracker } from '@understudy/core/routing';
import type { MemberStatus, StandbyStatus, StatusDocument } from '../api/types.ts';
import { computeReplicationLagMs, getVisibleCommitsLsn, isReportOutdated, type StatusInputs } from './status-inputs.ts';

/**
 * Returns the source's highest WAL position that any member has observed, and the age of that observation. Returns null
 * if no member has reached the source.
 */
function latestSourceClusterPosition({ reports }: StatusInputs): { readonly lsn: Lsn; readonly ageMs: number } | null {
  const agedReports: LiveMemberReports = new Map(
    [...reports].map(([id, { report, ageMs }]) => {
      const newest = report.source?.newest;
      return [
        id,
        newest
          ? { ...report, source: { ...report.source, newest: { ...newest, ageMs: newest.ageMs + ageMs } } }
          : report,
      ];
    }),
  );
  return findFurthestSourceWalPosition(agedReports);
}

/** Returns the source's position for measuring lag. Null unless the leader sees a server that it can follow. */
export function findSourceLsnForLag(inputs: StatusInputs): Lsn | null {
  const leader = inputs.reports.get(inputs.state.rule?.primary ?? '')?.report;
  const own = getReplicaWalPosition(leader ?? null);
  if (!leader || own === null || inputs.state.standby?.unfollowedServer) return null;
  const canFollow = leader.source?.servers.some(
    server => findForkPoint(own, server) === null && (streamsFrom(leader) !== null || server.lsn > own.lsn),
  );
  return canFollow ? (latestSourceClusterPosition(inputs)?.lsn ?? null) : null;
}

export function buildStandbyStatus(inputs: StatusInputs, { source }: StandbyClusterSpec): StandbyStatus {
  const leader = inputs.state.rule?.primary ?? null;
  const latest = leader === null ? undefined : inputs.reports.get(leader);
  const report = latest?.report;
  const upstreamAddress =
    latest && !latest.hasAgentExited && !isReportOutdated(inputs, latest) ? streamsFrom(report) : null;
  const role = report?.source?.servers.find(server => formatSourceAddress(server) === upstreamAddress)?.role ?? null;
  const sourcePosition = latestSourceClusterPosition(inputs);
  const replayed = getVisibleCommitsLsn(report?.server);
  const sourceLsn = findSourceLsnForLag(inputs);
  const isLagKnown = sourceLsn !== null && replayed !== null && leader !== null;
  return {
    source: formatSourceHosts(source),
    leader,
    streamsFrom: upstreamAddress,
    streamsFromRole: upstreamAddress === null ? null : role,
    lagBytes: isLagKnown ? lagBytes(sourceLsn, replayed) : null,
    lagMs: isLagKnown ? computeReplicationLagMs(inputs, leader, replayed) : null,
    sourceSeenMs: sourcePosition === null ? null : Math.max(0, Math.round(sourcePosition.ageMs)),
    lastCommitAtMs: report?.server.kind === 'replica' ? (report.server.replayedCommitAtMs ?? null) : null,
  };
}

/** Returns the address of the server from which the member streams, or null if the member does not stream. */
function streamsFrom(report: MemberReport | undefined): string | null {
  const server = report?.server;
  if (server?.kind !== 'replica' || !server.receiver?.streaming || !server.followsAt) return null;
  return formatSourceAddress(server.followsAt);
}

/** A standby cluster is healthy if its leader streams from the source and all other members stream too. */
export function computeStandbyHealth(
  { reports, state }: StatusInputs,
  members: readonly MemberStatus[],
): StatusDocument['verdict'] {
  const leader = members.find(({ standbyLeader }) => standbyLeader);
  if (!leader || leader.role !== 'replica' || leader.state !== 'running')
    return members.some(isRunningReplica) ? 'degraded' : 'no-primary';
  if (state.standby?.unfollowedServer) return 'degraded';
  const isStreaming = ({ id }: MemberStatus): boolean => {
    const server = reports.get(id)?.report.server;
    return server?.kind === 'replica' && server.receiver?.streaming === true;
  };
  return members.every(member => isRunningReplica(member) && isStreaming(member)) ? 'healthy' : 'degraded';
}

/**
 * Returns true if all members are running and the only problem is that the leader cannot follow the source. A command
 * that waits for a healthy cluster stops waiting then, because the source may be lost and the operator may need to
 * promote the cluster, or to decide about diverged WAL.
 */
export function isStandbyClusterHealthyIgnoringSource({ standby, members, alarms }: StatusDocument): boolean {
  if (
    !standby ||
    standby.streamsFrom !== null ||
    !alarms.some(({ code }) =>
      ['source-unreachable', 'source-unfit', 'source-diverged', 'repair-failed'].includes(code),
    )
  )
    return false;
  return members.every(member => isRunningReplica(member) && (member.standbyLeader || member.detail === null));
}

function isRunningReplica({ role, state }: MemberStatus): boolean {
  return role === 'replica' && state === 'running';
}

export function formatStandbySummary(
  inputs: StatusInputs,
  standby: StandbyClusterSpec,
  members: readonly MemberStatus[],
): string {
  const {
    leader,
    streamsFrom: upstreamAddress,
    streamsFromRole,
    lagBytes: bytesBehind,
  } = buildStandbyStatus(inputs, standby);
  const source = formatSourceHosts(standby.source);
  if (leader === null) return `Standby of ${source}: waiting for the first copy of it. Writes go there.`;
  const streamingText =
    upstreamAddress === null
      ? members.some(({ id, state }) => id === leader && (state === 'unreachable' || state === 'unknown'))
        ? 'has no current report'
        : 'does not stream'
      : `streams from ${upstreamAddress}${streamsFromRole === null ? '' : `, a ${streamsFromRole} there`}`;
  const lag = bytesBehind === null ? '' : `, with a replication lag of ${formatBytes(bytesBehind)}`;
  const unhealthy = members.filter(
    member => member.id !== leader && !(isRunningReplica(member) && member.detail === null),
  );
  const problems = unhealthy
    .map(({ id, detail, state: memberState }) => `; ${id} is ${detail ?? memberState}`)
    .join('');
  const differences = describeDifferencesFromSource(inputs.state, inputs.reports.get(leader)?.report);
  return [
    `Standby of ${source}: ${leader} is the standby leader and ${streamingText}${lag}; writes go to the source${problems}.`,
    ...differences,
  ].join(' ');
}

/**
 * Records a WAL position with its time, so that a lag in bytes can be converted to milliseconds. A report from the
 * primary gives the primary's flush position. A report from the standby leader gives the source's newest position.
 * Other reports are ignored. `rule` is the record of the current term, and `rule.primary` names the primary or the
 * standby leader.
 */
export function recordLagSample(
  lagTracker: LagTracker,
  rule: QuorumRule | null,
  { id, server, source }: MemberReport,
  nowMs: number,
): void {
  if (id !== rule?.primary) return;
  if (server.kind === 'primary') lagTracker.recordPrimaryLsn(server.flushLsn, nowMs);
  else if (source?.newest) lagTracker.recordPrimaryLsn(source.newest.lsn, nowMs - source.newest.ageMs);
}
