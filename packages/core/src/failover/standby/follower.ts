// In a standby cluster, one member (the standby leader) streams from another cluster (the source). This file keeps the
// other members streaming from the leader, and rewinds or clones them when necessary.
//
// The `rule` in the cluster state holds the leader (as `primary`) and the term, a number that grows with each change of
// leader. In a replica's report, `followsAs` is the application_name that the replica streams under, or null if it has
// no upstream.

import {
  findForkPoint,
  formatCascadingApplicationName,
  formatLsn,
  type QuorumRule,
  type ReplicaServerReport,
  type WalPosition,
} from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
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
  createRejoinAction,
  decideRepairAlarm,
  decideToCloneFromMember,
  decideToRebuild,
  decideToStreamFromMember,
  findSymptomToRebuildFor,
} from '../replication/follow.ts';
import { keepsOwnWal } from './own-wal.ts';
import { getReplicaWalPosition } from './succession.ts';

/** Returns the next steps that make this member stream from the standby leader. */
export function followStandbyLeader(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const server = getLocalMemberReport(view)?.server;
  const leaderPosition = isMemberLive(view, rule.primary, nowMs)
    ? getReplicaWalPosition(getMemberReport(view, rule.primary))
    : null;
  const symptom = findSymptomToRebuildFor(view, nowMs);
  if (symptom !== null && leaderPosition !== null)
    return keepsOwnWal(view.state, getReplicaWalPosition(getLocalMemberReport(view)), leaderPosition)
      ? [decideToRebuild(view, rule.primary, symptom), ...decideRepairAlarm(view)]
      : [createAlarmDecision('source-diverged')];
  switch (server?.kind) {
    case 'absent':
      return leaderPosition !== null && hasRepairBackoffElapsed(view, nowMs)
        ? [decideToCloneFromMember(view, rule.primary, 'It has no data yet.'), ...decideRepairAlarm(view)]
        : decideRepairAlarm(view);
    case 'stopped':
      return startStandbyMember(view, nowMs);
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

/** Returns the decision to start a stopped server without an upstream, once the backoff has elapsed. */
export function startStandbyMember(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const { attempts } = view.local.repair;
  if (!hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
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
  if (forkLsn !== null && !keepsOwnWal(view.state, walEnd, leaderPosition))
    return [createAlarmDecision('source-diverged')];
  if (forkLsn !== null) return rewindOrReclone(view, rule, walEnd, forkLsn, nowMs);
  return hasUpstream ? decideRepairAlarm(view) : decideToStreamFromMember(view, rule, leader, walEnd, reason);
}

/**
 * Rewinds or clones a replica that has diverged from the leader. Waits until the leader streams, because only that
 * shows that the leader, and not this replica, has the source's history.
 */
function rewindOrReclone(
  view: AgentView,
  rule: QuorumRule,
  walEnd: WalPosition,
  fromLsn: bigint,
  nowMs: number,
): readonly AgentDecision[] {
  const spec = view.state.members[rule.primary];
  const leader = getMemberReport(view, rule.primary)?.server;
  const isLeaderStreaming = leader?.kind === 'replica' && leader.receiver?.streaming;
  if (spec === undefined || !isLeaderStreaming || !hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
  const action = createRejoinAction(spec, fromLsn, walEnd);
  const reason = `Its WAL went past ${formatLsn(fromLsn)}, where the timeline of the source cluster forked off.`;
  return [
    createDecision(action, reason, { fromLsn: formatLsn(fromLsn), walEnd: formatLsn(walEnd.lsn) }),
    ...decideRepairAlarm(view),
  ];
}
