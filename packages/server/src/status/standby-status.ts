// The parts of the status document that are specific to a standby cluster: its source, its lag and its overall health (the `verdict` field). The source is the cluster that it replicates from, and its leader is the member that connects to the source.

import {
  formatSourceAddress,
  formatSourceHosts,
  type Lsn,
  lagBytes,
  type MemberReport,
  type ReplicationRule,
  type StandbyClusterSpec,
} from '@understudy/core/cluster';
import { findNewestSourcePosition, type LiveReports } from '@understudy/core/failover';
import type { LagTracker } from '@understudy/core/routing';
import type { MemberStatus, StandbyStatus, StatusDocument } from '../api/types.ts';
import { lagMs, type StatusInputs, visibleLsn } from './status-inputs.ts';

/**
 * Returns the furthest WAL position of the source that any member reports, and the age of that observation. Null if no
 * member has seen the source.
 */
export function latestSourcePosition({ reports }: StatusInputs): { readonly lsn: Lsn; readonly ageMs: number } | null {
  const aged: LiveReports = new Map(
    [...reports].map(([id, { report, ageMs }]) => {
      const newest = report.source?.newest;
      return [
        id,
        newest
          ? { ...report, source: { ...report.source!, newest: { ...newest, ageMs: newest.ageMs + ageMs } } }
          : report,
      ];
    }),
  );
  return findNewestSourcePosition(aged);
}

export function buildStandbyStatus(inputs: StatusInputs, { source }: StandbyClusterSpec): StandbyStatus {
  const leader = inputs.state.rule?.primary ?? null;
  const report = leader === null ? undefined : inputs.reports.get(leader)?.report;
  const at = streamsFrom(report);
  const role = report?.source?.servers.find(server => formatSourceAddress(server) === at)?.role ?? null;
  const seen = latestSourcePosition(inputs);
  const replayed = visibleLsn(report?.server);
  const isKnown = seen !== null && replayed !== null && leader !== null;
  return {
    source: formatSourceHosts(source),
    leader,
    streamsFrom: at,
    streamsFromRole: at === null ? null : role,
    lagBytes: isKnown ? lagBytes(seen.lsn, replayed) : null,
    lagMs: isKnown ? lagMs(inputs, leader, replayed) : null,
    sourceSeenMs: seen === null ? null : Math.max(0, Math.round(seen.ageMs)),
    lastCommitAtMs: report?.server.kind === 'replica' ? (report.server.replayedCommitAtMs ?? null) : null,
  };
}

function streamsFrom(report: MemberReport | undefined): string | null {
  const server = report?.server;
  if (server?.kind !== 'replica' || !server.receiver?.streaming || !server.followsAt) return null;
  return formatSourceAddress(server.followsAt);
}

/** A standby cluster is healthy if its leader streams from the source and all other members stream too. */
export function computeStandbyVerdict(
  { reports }: StatusInputs,
  members: readonly MemberStatus[],
): StatusDocument['verdict'] {
  const leader = members.find(({ standbyLeader }) => standbyLeader);
  if (!leader || leader.role !== 'replica' || leader.state !== 'running')
    return members.some(isRunningReplica) ? 'degraded' : 'no-primary';
  const streams = ({ id }: MemberStatus): boolean => {
    const server = reports.get(id)?.report.server;
    return server?.kind === 'replica' && server.receiver?.streaming === true;
  };
  return members.every(member => isRunningReplica(member) && streams(member)) ? 'healthy' : 'degraded';
}

/** Returns true if all members are running and the only problem is that the leader cannot reach the source. A command that waits for a healthy cluster stops waiting then, because the source may be lost and the operator may need to promote the cluster. */
export function isStandbyWithoutSource({ standby, members, alarms }: StatusDocument): boolean {
  if (!standby || standby.streamsFrom !== null || !alarms.some(({ code }) => code === 'source-unreachable'))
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
  const { leader, streamsFrom: from, streamsFromRole, lagBytes: behind } = buildStandbyStatus(inputs, standby);
  const source = formatSourceHosts(standby.source);
  if (leader === null) return `Standby of ${source}: waiting for the first copy of it. Writes go there.`;
  const state =
    from === null
      ? 'does not stream'
      : `streams from ${from}${streamsFromRole === null ? '' : `, a ${streamsFromRole} there`}`;
  const lag = behind === null ? '' : `, ${behind} bytes behind`;
  const unhealthy = members.filter(
    member => member.id !== leader && !(isRunningReplica(member) && member.detail === null),
  );
  const problems = unhealthy.map(({ id, detail, state: doing }) => `; ${id} is ${detail ?? doing}`).join('');
  return `Standby of ${source}: ${leader} is the standby leader and ${state}${lag}; writes go to the source${problems}.`;
}

/** If the report is from the primary or the standby leader, records the newest WAL position (of the primary, or of a standby cluster's source) with its time. These samples allow a lag in bytes to be expressed in milliseconds. */
export function sampleLag(
  clock: LagTracker,
  rule: ReplicationRule | null,
  { id, server, source }: MemberReport,
  nowMs: number,
): void {
  if (id !== rule?.primary) return;
  if (server.kind === 'primary') clock.sample(server.flushLsn, nowMs);
  else if (source?.newest) clock.sample(source.newest.lsn, nowMs - source.newest.ageMs);
}
