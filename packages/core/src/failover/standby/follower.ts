// In a standby cluster, one member (the standby leader, named by `rule.primary`) streams from the source cluster. This file keeps the other members streaming from the leader, and rewinds or clones them when necessary.

import {
  formatCascadeStreamName,
  formatLsn,
  type ReplicaServer,
  type ReplicationRule,
  type WalPosition,
} from '../../cluster/index.ts';
import type { Decision } from '../model/action.ts';
import { raiseAlarm } from '../model/alarms.ts';
import { findForkPoint } from '../model/standby-source.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  getMemberReport,
  getOwnReport,
  isDelayingReplay,
  isMemberLive,
  isRepairDue,
} from '../model/view-queries.ts';
import {
  alarmIfRepairFailing,
  cloneFromMember,
  followMember,
  WAL_STARVATION_TIMEOUTS,
  walStarvedSinceMs,
} from '../replication/follow.ts';
import { getReplicaPosition } from './succession.ts';

/** Returns the next steps that make this member stream from the standby leader. */
export function followStandbyLeader(view: AgentView, rule: ReplicationRule, nowMs: number): readonly Decision[] {
  const server = getOwnReport(view)?.server;
  const leader = isMemberLive(view, rule.primary, nowMs)
    ? getReplicaPosition(getMemberReport(view, rule.primary))
    : null;
  switch (server?.kind) {
    case 'absent':
      return leader !== null && isRepairDue(view, nowMs)
        ? [cloneFromMember(view, rule.primary, 'It has no data yet.'), ...alarmIfRepairFailing(view)]
        : alarmIfRepairFailing(view);
    case 'stopped':
      return startFollower(view, rule, leader, nowMs);
    case 'replica':
      return streamFromLeader(view, rule, server, leader, nowMs);
    case 'failing':
      return [raiseAlarm('replica-failing')];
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
  rule: ReplicationRule,
  leader: WalPosition | null,
  nowMs: number,
): readonly Decision[] {
  const { attempts, fault } = view.local.repair;
  if (!isRepairDue(view, nowMs)) return alarmIfRepairFailing(view);
  if (attempts >= 3 && leader !== null && fault === 'unknown')
    return [
      cloneFromMember(view, rule.primary, `It failed to start ${attempts} times.`),
      ...alarmIfRepairFailing(view),
    ];
  return [
    createDecision({ kind: 'start-isolated' }, 'Start as a replica to see where its WAL ends.', { attempts }),
    ...alarmIfRepairFailing(view),
  ];
}

function streamFromLeader(
  view: AgentView,
  rule: ReplicationRule,
  server: ReplicaServer,
  leader: WalPosition | null,
  nowMs: number,
): readonly Decision[] {
  const applicationName = formatCascadeStreamName(view.self, rule.term, rule.primary);
  if (server.followsAs !== null && server.followsAs !== applicationName)
    return [
      createDecision(
        { kind: 'isolate' },
        `It streams as ${server.followsAs}, and ${rule.primary} is the standby leader of term ${rule.term}.`,
      ),
    ];
  if (server.receiver?.streaming || leader === null) return [];
  const source = { id: rule.primary, applicationName };
  const hasUpstream = server.followsAs !== null;
  const end = server.walEnd;
  const reason = `Follow ${rule.primary}, the standby leader of term ${rule.term}.`;
  if (end === null)
    return hasUpstream || !isDelayingReplay(view.state.members[view.self], server)
      ? []
      : followMember(view, rule, source, null, reason);
  const forkLsn = findForkPoint(end, leader);
  if (forkLsn !== null) return rejoinLeader(view, rule, end, forkLsn, nowMs);
  return hasUpstream ? recloneIfStarved(view, rule, end, leader, nowMs) : followMember(view, rule, source, end, reason);
}

/** Rewinds or clones a diverged replica. Discarding its WAL after the fork point is safe: the caller has just seen that the leader has the source's history, and that WAL is not part of it. */
function rejoinLeader(
  view: AgentView,
  rule: ReplicationRule,
  end: WalPosition,
  fromLsn: bigint,
  nowMs: number,
): readonly Decision[] {
  const spec = view.state.members[rule.primary];
  if (spec === undefined || !isRepairDue(view, nowMs)) return alarmIfRepairFailing(view);
  const action = {
    kind: 'rejoin',
    primary: rule.primary,
    host: spec.host,
    port: spec.port,
    fromLsn,
    toLsn: end.lsn,
  } as const;
  const reason = `Its WAL went past ${formatLsn(fromLsn)}, where the history of the source forked off: save that WAL, then rewind or clone.`;
  return [
    createDecision(action, reason, { fromLsn: formatLsn(fromLsn), walEnd: formatLsn(end.lsn) }),
    ...alarmIfRepairFailing(view),
  ];
}

/**
 * Clones the replica again if the leader is ahead but sends nothing for a long time. That happens when the leader was
 * itself cloned again and lacks the WAL that the replica needs.
 */
function recloneIfStarved(
  view: AgentView,
  rule: ReplicationRule,
  end: WalPosition,
  leader: WalPosition,
  nowMs: number,
): readonly Decision[] {
  const sinceMs = walStarvedSinceMs(view);
  const isBehind = leader.timeline > end.timeline || leader.lsn > end.lsn;
  if (
    !isBehind ||
    nowMs - sinceMs < WAL_STARVATION_TIMEOUTS * view.config.replicaTimeoutMs ||
    !isRepairDue(view, nowMs)
  )
    return alarmIfRepairFailing(view);
  const why = `Nothing was streamed for ${Math.round(nowMs - sinceMs)} ms: the standby leader no longer has the WAL that it needs.`;
  return [cloneFromMember(view, rule.primary, why), ...alarmIfRepairFailing(view)];
}
