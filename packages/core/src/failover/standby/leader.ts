// In a standby cluster, one member (the standby leader) replicates another cluster (the source). This file keeps the
// leader streaming from the best server of the source, and clones the source again when streaming cannot continue.
//
// `rule.term` in the cluster state grows with each change of leader. In the leader's report, `followsAs` is the
// application_name that it streams under, and `followsAt` is the address of its upstream.

import {
  findForkPoint,
  formatLsn,
  formatSourceAddress,
  formatStandbyLeaderApplicationName,
  isWalAncestor,
  mayBePrimary,
  type QuorumRule,
  type ReplicaServerReport,
  type ServerReport,
  standbyClusterSlotName,
  type WalPosition,
  wholeTimeline,
} from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import {
  chooseSourceServer,
  isSameAddress,
  type ObservedSourceCluster,
  type ObservedSourceServer,
} from '../model/standby-source.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  createStateChangeDecision,
  getLocalMemberReport,
  getWalEndIfNoUpstream,
  hasRepairBackoffElapsed,
} from '../model/view-queries.ts';
import { decideRepairAlarm, describeRebuildReason, findSymptomToRebuildFor } from '../replication/follow.ts';
import { startStandbyMember } from './follower.ts';
import { hasAbandonedWal, keepsOwnWal } from './own-wal.ts';
import { getReplicaWalPosition } from './succession.ts';

/** The source counts as silent if it sends no WAL for `replicaTimeoutMs` multiplied by this number. */
const WAL_WAIT_TIMEOUT_MULTIPLIER = 6;

/** Returns the least disruptive steps that make the standby leader stream from the source. */
export function decideToStreamFromSource(
  view: AgentView,
  rule: QuorumRule,
  server: ServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  const symptom = findSymptomToRebuildFor(view, nowMs);
  const source = chooseSourceServer(view.local.sourceCluster?.servers ?? [], null);
  if (symptom !== null && source !== null) {
    const position = getReplicaWalPosition(getLocalMemberReport(view));
    if (!mayReplaceWithSource(view, position, source)) return [createAlarmDecision('source-diverged')];
    const forkLsn = position && findForkPoint(position, source);
    return [
      createSourceCloneDecision(view, source, forkLsn, describeRebuildReason(symptom), { symptom }),
      ...decideRepairAlarm(view),
    ];
  }
  switch (server.kind) {
    case 'absent':
      return cloneSourceOrAlarm(view, null, 'It has no data yet.', nowMs);
    case 'stopped':
      return startStandbyMember(view, nowMs);
    case 'replica':
      return keepLeaderStreaming(view, rule, server, nowMs);
    case 'failing':
      return [createAlarmDecision('replica-failing')];
    case 'starting':
    case 'unresponsive':
    case 'primary':
      return [];
    default:
      return server satisfies never;
  }
}

function keepLeaderStreaming(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  const sourceCluster = view.local.sourceCluster ?? null;
  const applicationName = formatStandbyLeaderApplicationName(view.self, rule.term);
  if (server.followsAs !== null && server.followsAs !== applicationName)
    return [createDecision({ kind: 'isolate' }, `It streams as ${server.followsAs}, and is now the standby leader.`)];
  if (sourceCluster === null) return [];
  const source = chooseSourceServer(sourceCluster.servers, server.followsAt ?? null);
  if (source === null) return server.receiver?.streaming ? [] : [createUnusableSourceAlarm(sourceCluster)];
  // Do not switch to a replica of the source while still streaming. When the source's primary shuts down, it refuses
  // new connections and so looks unavailable, but it still sends its last WAL record over the existing stream. A
  // replica of the source might stop before passing that record on.
  if (server.receiver?.streaming && source.role === 'replica' && source.timeline <= server.timeline) return [];
  const address = formatSourceAddress(source);
  if (server.followsAs !== null && !(server.followsAt && isSameAddress(server.followsAt, source)))
    return [
      createDecision(
        { kind: 'isolate' },
        `Switch to the source at ${address}, a ${source.role} on timeline ${source.timeline}.`,
      ),
    ];
  if (server.receiver?.streaming) return [];
  const walEnd = server.walEnd;
  if (walEnd === null) return [];
  const forkLsn = findForkPoint(walEnd, source);
  if (forkLsn !== null && !mayReplaceWithSource(view, walEnd, source)) return [createAlarmDecision('source-diverged')];
  if (forkLsn !== null)
    return cloneSourceOrAlarm(
      view,
      forkLsn,
      `Its WAL went past ${formatLsn(forkLsn)}, where the timeline of the source cluster forked off.`,
      nowMs,
    );
  if (server.followsAs !== null) return handleSilentSource(view, server, source, nowMs);
  if (getWalEndIfNoUpstream(server) === null) return [];
  const inputs = { from: address, role: source.role, walEnd: formatLsn(walEnd.lsn), timeline: walEnd.timeline };
  const action = {
    kind: 'follow-source',
    host: source.host,
    port: source.port,
    source: view.state.standby!.source,
    applicationName,
    slot: standbyClusterSlotName(view.state.name),
  } as const;
  return [
    createDecision(
      action,
      `${view.self} now streams WAL for this standby cluster from ${address}, a ${source.role} of the source cluster on timeline ${source.timeline}.`,
      inputs,
    ),
  ];
}

/**
 * Returns true if the leader may give up its WAL, `local`, for that of `source`. Null means that it is unknown. WAL
 * that came from the source is given up only for a later timeline, because a replaced primary may still answer.
 */
function mayReplaceWithSource({ state }: AgentView, local: WalPosition | null, source: WalPosition): boolean {
  if (!keepsOwnWal(state, local, source)) return false;
  if (local === null || isWalAncestor(local, wholeTimeline(source))) return true;
  return hasAbandonedWal(state, local) || source.timeline > local.timeline;
}

/**
 * Raises an alarm if a source server is reachable and ahead, but sends no WAL. If the source has removed that WAL, the
 * walreceiver's error leads to a new clone before then.
 */
function handleSilentSource(
  view: AgentView,
  server: ReplicaServerReport,
  source: ObservedSourceServer,
  nowMs: number,
): readonly AgentDecision[] {
  const { observed, startedAtMs, lastStreamedAtMs, cascade } = view.local;
  const sinceMs = Math.max(lastStreamedAtMs[view.self] ?? 0, observed.ruleAtMs, startedAtMs, cascade.followingSinceMs);
  const walEnd = server.walEnd;
  if (
    walEnd === null ||
    source.lsn <= walEnd.lsn ||
    nowMs - sinceMs < WAL_WAIT_TIMEOUT_MULTIPLIER * view.config.replicaTimeoutMs
  )
    return decideRepairAlarm(view);
  return [createAlarmDecision('source-silent', { source: formatSourceAddress(source) })];
}

/**
 * Returns the decision to clone the source, or an alarm if no server of the source is usable. Waits for the repair
 * backoff first. Any existing data of the leader is kept until the clone is complete, and the other members keep
 * running.
 */
function cloneSourceOrAlarm(
  view: AgentView,
  forkLsn: bigint | null,
  reasonDetail: string,
  nowMs: number,
): readonly AgentDecision[] {
  const sourceCluster = view.local.sourceCluster ?? null;
  const source = sourceCluster === null ? null : chooseSourceServer(sourceCluster.servers, null);
  if (sourceCluster === null || !hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
  if (source === null) return [createUnusableSourceAlarm(sourceCluster)];
  return [createSourceCloneDecision(view, source, forkLsn, reasonDetail), ...decideRepairAlarm(view)];
}

/** Returns the decision to clone a server of the source. WAL after `forkLsn`, if given, is saved first. */
export function createSourceCloneDecision(
  view: AgentView,
  source: ObservedSourceServer,
  forkLsn: bigint | null,
  reasonDetail: string,
  fault: { readonly symptom?: string } = {},
): AgentDecision {
  const action = {
    kind: 'copy-source',
    host: source.host,
    port: source.port,
    source: view.state.standby!.source,
    slot: standbyClusterSlotName(view.state.name),
    forkLsn,
    ...fault,
  } as const;
  return createDecision(action, reasonDetail, {
    from: formatSourceAddress(source),
    forkLsn: forkLsn === null ? null : formatLsn(forkLsn),
    attempts: view.local.repair.attempts,
  });
}

/**
 * Returns the alarm that explains why no server of the source is usable. An incompatible server is reported in
 * preference to an unreachable one, because only an operator can fix an incompatibility.
 */
export function createUnusableSourceAlarm({ faults }: ObservedSourceCluster): AgentDecision {
  const incompatibleServerFault = faults.find(({ code }) => code !== 'unreachable');
  const fault = incompatibleServerFault ?? faults[0];
  return createAlarmDecision(incompatibleServerFault ? 'source-unfit' : 'source-unreachable', {
    server: fault ? formatSourceAddress(fault) : null,
    why: fault?.why ?? null,
  });
}

/**
 * Maintains `standby.unfollowedServer`. After an upgrade of the source, the local WAL ends with a clean shutdown,
 * which would otherwise pass for the source's last write once the source has stopped again.
 */
export function recordUnfollowedServer({ state, local }: AgentView, server: ServerReport): readonly AgentDecision[] {
  const standby = state.standby!;
  const record = (unfollowedServer: string | undefined, reason: string): readonly AgentDecision[] => [
    createStateChangeDecision({ ...state, standby: { ...standby, unfollowedServer } }, reason),
  ];
  if (server.kind !== 'replica' || !local.sourceCluster) return [];
  const { servers, faults } = local.sourceCluster;
  const fault = servers.some(({ role }) => role === 'primary') ? undefined : faults.find(mayBePrimary);
  // A walreceiver shows as streaming for a moment before it compares the system identifiers.
  if (server.receiver?.streaming)
    return standby.unfollowedServer && !fault && servers.length > 0
      ? record(undefined, 'This cluster follows its source again.')
      : [];
  if (standby.unfollowedServer || !fault) return [];
  const address = formatSourceAddress(fault);
  return record(address, `${address} may take writes that this standby cluster cannot follow.`);
}
