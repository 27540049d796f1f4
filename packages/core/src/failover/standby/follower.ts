// Keeps the other members of a standby cluster streaming from the standby leader, and rewinds or clones them when necessary.

import { cascadeName, formatLsn, type ReplicaServer, type Rule, type WalPosition } from '../../cluster/index.ts';
import type { Decision } from '../action.ts';
import { alarm } from '../alarms.ts';
import { decision, isHoldingBack, isLive, repairDue, reportOf, selfReport } from '../facts.ts';
import { clone, followMember, repairAlarm, starvedSinceMs, STARVED_TIMEOUTS } from '../follow.ts';
import type { View } from '../view.ts';
import { forkBefore } from './source.ts';
import { positionOf } from './succession.ts';

/** Returns the next steps that make this member stream from the standby leader. */
export function followLeader(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const server = selfReport(view)?.server;
  const leader = isLive(view, rule.primary, nowMs) ? positionOf(reportOf(view, rule.primary)) : null;
  switch (server?.kind) {
    case 'absent':
      return leader !== null && repairDue(view, nowMs)
        ? [clone(view, rule.primary, 'It has no data yet.'), ...repairAlarm(view)]
        : repairAlarm(view);
    case 'stopped':
      return startFollower(view, rule, leader, nowMs);
    case 'replica':
      return streamFromLeader(view, rule, server, leader, nowMs);
    case 'failing':
      return [alarm('replica-failing')];
    case undefined:
    case 'starting':
    case 'unresponsive':
    case 'primary':
      return [];
    default:
      return server satisfies never;
  }
}

function startFollower(view: View, rule: Rule, leader: WalPosition | null, nowMs: number): readonly Decision[] {
  const { attempts, fault } = view.local.repair;
  if (!repairDue(view, nowMs)) return repairAlarm(view);
  if (attempts >= 3 && leader !== null && fault === 'unknown')
    return [clone(view, rule.primary, `It failed to start ${attempts} times.`), ...repairAlarm(view)];
  return [decision({ kind: 'start-isolated' }, 'Start as a replica to see where its WAL ends.', { attempts }), ...repairAlarm(view)];
}

function streamFromLeader(view: View, rule: Rule, server: ReplicaServer, leader: WalPosition | null, nowMs: number): readonly Decision[] {
  const applicationName = cascadeName(view.self, rule.term, rule.primary);
  if (server.followsAs !== null && server.followsAs !== applicationName)
    return [
      decision({ kind: 'isolate' }, `It streams as ${server.followsAs}, and ${rule.primary} is the standby leader of term ${rule.term}.`),
    ];
  if (server.receiver?.streaming || leader === null) return [];
  const source = { id: rule.primary, applicationName };
  const isAsked = server.followsAs !== null;
  const end = server.walEnd;
  const reason = `Follow ${rule.primary}, the standby leader of term ${rule.term}.`;
  if (end === null)
    return isAsked || !isHoldingBack(view.state.members[view.self], server) ? [] : followMember(view, rule, source, null, reason);
  const forkLsn = forkBefore(end, leader);
  if (forkLsn !== null) return rejoinLeader(view, rule, end, forkLsn, nowMs);
  return isAsked ? starved(view, rule, end, leader, nowMs) : followMember(view, rule, source, end, reason);
}

/** Rewinds or clones a diverged replica. The leader was just seen to have the source's history, and WAL after the fork point is not part of it. */
function rejoinLeader(view: View, rule: Rule, end: WalPosition, fromLsn: bigint, nowMs: number): readonly Decision[] {
  const spec = view.state.members[rule.primary];
  if (spec === undefined || !repairDue(view, nowMs)) return repairAlarm(view);
  const action = { kind: 'rejoin', primary: rule.primary, host: spec.host, port: spec.port, fromLsn, toLsn: end.lsn } as const;
  const reason = `Its WAL went past ${formatLsn(fromLsn)}, where the history of the source forked off: save that WAL, then rewind or clone.`;
  return [decision(action, reason, { fromLsn: formatLsn(fromLsn), walEnd: formatLsn(end.lsn) }), ...repairAlarm(view)];
}

/** Clones the replica again if the leader is ahead but sends nothing for a long time. That happens when the leader was itself cloned again and lacks the WAL that the replica needs. */
function starved(view: View, rule: Rule, end: WalPosition, leader: WalPosition, nowMs: number): readonly Decision[] {
  const sinceMs = starvedSinceMs(view);
  const isBehind = leader.timeline > end.timeline || leader.lsn > end.lsn;
  if (!isBehind || nowMs - sinceMs < STARVED_TIMEOUTS * view.config.replicaTimeoutMs || !repairDue(view, nowMs)) return repairAlarm(view);
  const why = `Nothing was streamed for ${Math.round(nowMs - sinceMs)} ms: the standby leader no longer has the WAL that it needs.`;
  return [clone(view, rule.primary, why), ...repairAlarm(view)];
}
