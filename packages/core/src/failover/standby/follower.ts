// In a standby cluster, one member (the standby leader) streams from another cluster (the source). This file keeps the
// other members streaming from the leader, and rewinds or clones them when necessary.
//
// The `rule` in the cluster state holds the leader (as `primary`) and the term, a number that grows with each change of
// leader. In a replica's report, `followsAs` is the application_name that the replica streams under, or null if it has
// no upstream.

import { formatMeasuredDuration } from '../../cluster/duration.ts';
import {
  formatCascadingApplicationName,
  formatLsn,
  type QuorumRule,
  type ReplicaServerReport,
  type WalPosition,
} from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import { findForkPoint } from '../model/standby-source.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  getLocalMemberReport,
  getMemberReport,
  hasRepairBackoffElapsed,
  isDelayingReplay,
  isMemberLive,
} from '../model/view-queries.ts';
import {
  decideRepairAlarm,
  decideToCloneFromMember,
  decideToStreamFromMember,
  getWalWaitStartMs,
  WAL_WAIT_TIMEOUT_MULTIPLIER,
} from '../replication/follow.ts';
import { getReplicaWalPosition } from './succession.ts';

/** Returns the next steps that make this member stream from the standby leader. */
export function followStandbyLeader(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const server = getLocalMemberReport(view)?.server;
  const leaderPosition = isMemberLive(view, rule.primary, nowMs)
    ? getReplicaWalPosition(getMemberReport(view, rule.primary))
    : null;
  switch (server?.kind) {
    case 'absent':
      return leaderPosition !== null && hasRepairBackoffElapsed(view, nowMs)
        ? [decideToCloneFromMember(view, rule.primary, 'It has no data yet.'), ...decideRepairAlarm(view)]
        : decideRepairAlarm(view);
    case 'stopped':
      return startFollower(view, rule, leaderPosition, nowMs);
    case 'replica':
      return streamFromLeader(view, rule, server, leaderPosition, nowMs);
    case 'failing':
      return [createAlarmDecision('replica-failing')];
    case undefined:
    case 'starting':
    case 'unresponsive':
    case 'primary':
      return [];
    default:
      return server satisfies never;
  }
}

function startFollower(
  view: AgentView,
  rule: QuorumRule,
  leaderPosition: WalPosition | null,
  nowMs: number,
): readonly AgentDecision[] {
  const { attempts, failureCause } = view.local.repair;
  if (!hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
  if (attempts >= 3 && leaderPosition !== null && failureCause === 'unknown')
    return [
      decideToCloneFromMember(view, rule.primary, `It failed to start ${attempts} times.`),
      ...decideRepairAlarm(view),
    ];
  return [
    createDecision({ kind: 'start-isolated' }, 'Start as a replica to see where its WAL ends.', { attempts }),
    ...decideRepairAlarm(view),
  ];
}

function streamFromLeader(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  leaderPosition: WalPosition | null,
  nowMs: number,
): readonly AgentDecision[] {
  const applicationName = formatCascadingApplicationName(view.self, rule.term, rule.primary);
  if (server.followsAs !== null && server.followsAs !== applicationName)
    return [
      createDecision(
        { kind: 'isolate' },
        `It streams as ${server.followsAs}, and ${rule.primary} is the standby leader.`,
      ),
    ];
  if (server.receiver?.streaming || leaderPosition === null) return [];
  const leader = { id: rule.primary, applicationName };
  const hasUpstream = server.followsAs !== null;
  const walEnd = server.walEnd;
  const reason = `Follow ${rule.primary}, the standby leader.`;
  if (walEnd === null)
    return hasUpstream || !isDelayingReplay(view.state.members[view.self], server)
      ? []
      : decideToStreamFromMember(view, rule, leader, null, reason);
  const forkLsn = findForkPoint(walEnd, leaderPosition);
  if (forkLsn !== null) return rewindOrReclone(view, rule, walEnd, forkLsn, nowMs);
  return hasUpstream
    ? recloneIfNoWalArrives(view, rule, walEnd, leaderPosition, nowMs)
    : decideToStreamFromMember(view, rule, leader, walEnd, reason);
}

/**
 * Rewinds or clones a diverged replica. Discarding the replica's WAL after the fork point is safe: that WAL is not in
 * the leader's timeline history, which comes from the source cluster.
 */
function rewindOrReclone(
  view: AgentView,
  rule: QuorumRule,
  walEnd: WalPosition,
  fromLsn: bigint,
  nowMs: number,
): readonly AgentDecision[] {
  const spec = view.state.members[rule.primary];
  if (spec === undefined || !hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
  const action = {
    kind: 'rejoin',
    primary: rule.primary,
    host: spec.host,
    port: spec.port,
    fromLsn,
    walEndLsn: walEnd.lsn,
  } as const;
  const reason = `Its WAL went past ${formatLsn(fromLsn)}, where the timeline of the source cluster forked off.`;
  return [
    createDecision(action, reason, { fromLsn: formatLsn(fromLsn), walEnd: formatLsn(walEnd.lsn) }),
    ...decideRepairAlarm(view),
  ];
}

/**
 * Clones the replica again if the leader is ahead but sends nothing for a long time. That happens when the leader was
 * itself cloned again and lacks the WAL that the replica needs.
 */
function recloneIfNoWalArrives(
  view: AgentView,
  rule: QuorumRule,
  walEnd: WalPosition,
  leaderPosition: WalPosition,
  nowMs: number,
): readonly AgentDecision[] {
  const sinceMs = getWalWaitStartMs(view);
  const isBehind = leaderPosition.timeline > walEnd.timeline || leaderPosition.lsn > walEnd.lsn;
  if (
    !isBehind ||
    nowMs - sinceMs < WAL_WAIT_TIMEOUT_MULTIPLIER * view.config.replicaTimeoutMs ||
    !hasRepairBackoffElapsed(view, nowMs)
  )
    return decideRepairAlarm(view);
  const reasonDetail = `It received no WAL for ${formatMeasuredDuration(nowMs - sinceMs)}, so ${rule.primary} has probably removed the WAL that it needs.`;
  return [decideToCloneFromMember(view, rule.primary, reasonDetail), ...decideRepairAlarm(view)];
}
