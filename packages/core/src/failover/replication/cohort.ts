// Maintains the cohort (the synchronous standbys) on the primary: adds replicas that have caught up and removes those
// that are absent, in the safe order given by `nextSyncQuorumChangeStep`. The store records the cohort in the `rule` of
// the cluster state, along with the current term (election epoch) and the number of acknowledgements that a commit
// needs (`acks`).

import type { ClusterState, MemberId, PrimaryServerReport, QuorumRule, WalSender } from '../../cluster/index.ts';
import {
  alwaysBlocksWhenAlone,
  blocksWhenAlone,
  isStopping,
  lagBytes,
  listPossibleStandbys,
  parseReplicaApplicationName,
} from '../../cluster/index.ts';
import { formatCommitQuorum } from '../../cluster/wording/synchronous-standbys.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBeSyncStandby,
  createDecision,
  createStateChangeDecision,
  getMemberReport,
  isMemberLive,
} from '../model/view-queries.ts';
import { isSameSyncQuorum, nextSyncQuorumChangeStep } from './cohort-plan.ts';
import { canSpareReplica, isFarBehindInReplay } from './replay-conflict.ts';
import { formatSynchronousStandbyNames, parseSyncQuorum, type SyncQuorum } from './synchronous-names.ts';
import { filterSyncStandbysByZone } from './zones.ts';

/** The maximum lag of a replica that joins the cohort. A replica with more lag would only delay commits. */
const MAX_JOIN_LAG_BYTES = 4 * 1024 * 1024;

/** Returns the walsender of each member that streams from this primary in the current term. */
export function getStreamingMembers(server: PrimaryServerReport, rule: QuorumRule): ReadonlyMap<MemberId, WalSender> {
  const streaming = new Map<MemberId, WalSender>();
  for (const sender of server.senders) {
    const name = parseReplicaApplicationName(sender.applicationName);
    if (name !== null && name.term === rule.term && sender.state === 'streaming') streaming.set(name.id, sender);
  }
  return streaming;
}

/** Returns how many members of `cohort` stream from this primary and have flushed `lsn`. */
export function countMembersFlushedTo(
  server: PrimaryServerReport,
  rule: QuorumRule,
  cohort: readonly MemberId[],
  lsn: bigint,
): number {
  const streaming = getStreamingMembers(server, rule);
  return cohort.filter(id => (streaming.get(id)?.flushLsn ?? -1n) >= lsn).length;
}

/**
 * Returns the cohort and `acks` of a primary whose data no other member has yet, as after a restore or a major upgrade.
 * The cohort is empty, unless `whenAlone` is `block`. Writes then wait for the first clones.
 */
export function chooseInitialSyncQuorum(state: ClusterState, primary: MemberId): SyncQuorum {
  const { durability } = state;
  const waits = durability.mode === 'quorum' && alwaysBlocksWhenAlone(durability);
  return waits ? chooseBlockingSyncQuorum(state, primary) : { cohort: [], acks: 0 };
}

/** Returns the quorum of all possible standbys, with which commits wait until enough of them stream. */
export function chooseBlockingSyncQuorum(state: ClusterState, primary: MemberId): SyncQuorum {
  const cohort = filterSyncStandbysByZone(state, primary, listPossibleStandbys(state, primary));
  return { cohort, acks: Math.min(state.durability.acks, cohort.length) };
}

/**
 * Returns the cohort and `acks` that the primary should have. The cohort consists of its current members that have not
 * been absent too long, plus the streaming replicas that have caught up.
 */
export function computeDesiredSyncQuorum(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): SyncQuorum {
  const { durability, members } = view.state;
  if (durability.mode === 'async') return { cohort: [], acks: 0 };
  const streaming = getStreamingMembers(server, rule);
  // Without writes, a replica keeps streaming although its disk fails. It cannot vote, so it would block a failover.
  const getDiskFailingMs = (id: MemberId): number => {
    const replica = getMemberReport(view, id)?.server;
    return replica?.kind === 'failing' ? replica.forMs : 0;
  };
  const shouldStayInCohort = (id: MemberId): boolean =>
    !hasStoppedStreaming(view, id, nowMs) && getDiskFailingMs(id) <= view.config.replicaTimeoutMs;
  const shouldJoinCohort = (id: MemberId): boolean => {
    const flushLsn = streaming.get(id)?.flushLsn ?? null;
    return (
      flushLsn !== null &&
      getDiskFailingMs(id) === 0 &&
      !isStopping(members[id]) &&
      isMemberLive(view, id, nowMs) &&
      lagBytes(server.flushLsn, flushLsn) <= MAX_JOIN_LAG_BYTES
    );
  };
  const eligible = Object.keys(members)
    .filter(
      id =>
        id !== rule.primary &&
        canBeSyncStandby(members[id]) &&
        (rule.cohort.includes(id) ? shouldStayInCohort(id) : shouldJoinCohort(id)),
    )
    .sort();
  const candidates = filterSyncStandbysByZone(view.state, rule.primary, eligible);
  const isSpared = (id: MemberId): boolean => {
    const report = getMemberReport(view, id);
    // A reader takes a replica out of the cohort, and the replica returns when it has replayed its backlog.
    if (!isFarBehindInReplay(report) || (rule.cohort.includes(id) && !report?.replayBlocker)) return false;
    return canSpareReplica(
      view,
      rule,
      id,
      candidates.filter(other => streaming.has(other)),
    );
  };
  const current = candidates.filter(id => !isSpared(id));
  const cohort = canDropStoppingMembers(view.state, rule, server, current)
    ? current.filter(id => !isStopping(members[id]))
    : current;
  // If no replica is usable and the primary must not be alone, the current cohort is left in place, so that writes
  // wait until a replica returns. Absent members stay in the cohort, but members excluded by their configuration or
  // zone are dropped.
  const eligibleCurrentMembers = filterSyncStandbysByZone(
    view.state,
    rule.primary,
    rule.cohort.filter(id => canBeSyncStandby(members[id])),
  );
  const hasStandbyInRightZone = filterSyncStandbysByZone(view.state, rule.primary, [
    ...cohort,
    ...eligibleCurrentMembers,
  ]).some(id => cohort.includes(id));
  const isAlone = alwaysBlocksWhenAlone(durability) ? !hasStandbyInRightZone : cohort.length === 0;
  if (!isAlone || rule.acks === 0 || !blocksWhenAlone(view.state, rule.primary))
    return { cohort, acks: Math.min(durability.acks, cohort.length) };
  return eligibleCurrentMembers.length === 0
    ? chooseBlockingSyncQuorum(view.state, rule.primary)
    : { cohort: eligibleCurrentMembers, acks: Math.min(rule.acks, eligibleCurrentMembers.length) };
}

/**
 * Returns true if commits do not need the stopping members of `cohort`. An election would need their votes for as long
 * as they stay in it.
 */
export function canDropStoppingMembers(
  { members, durability }: ClusterState,
  rule: QuorumRule,
  server: PrimaryServerReport,
  cohort: readonly MemberId[],
): boolean {
  const streaming = getStreamingMembers(server, rule);
  return cohort.filter(id => streaming.has(id) && !isStopping(members[id])).length >= durability.acks;
}

/** The time that the primary took to start or to be promoted does not count, because no replica could stream then. */
function hasStoppedStreaming({ local, config }: AgentView, id: MemberId, nowMs: number): boolean {
  const { ruleAtMs, primaryActiveSinceMs = 0 } = local.observed;
  const sinceMs = Math.max(local.lastStreamedAtMs[id] ?? 0, local.startedAtMs, ruleAtMs, primaryActiveSinceMs);
  return nowMs - sinceMs > config.replicaTimeoutMs;
}

/** Returns the next step towards the desired cohort, plus an alarm if writes are blocked. */
export function decideSyncStandbyChanges(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  const appliedQuorum = parseSyncQuorum(server.synchronousNames, rule.term);
  const target = computeDesiredSyncQuorum(view, rule, server, nowMs);
  const inputs = { store: formatSyncQuorum(rule), postgres: server.synchronousNames, target: formatSyncQuorum(target) };
  if (appliedQuorum === null)
    return [decideToSetSynchronousNames(rule, rule, 'synchronous_standby_names is out of date.', inputs)];
  const areWritesBlocked = rule.acks > 0 && rule.cohort.every(id => hasStoppedStreaming(view, id, nowMs));
  const alarms =
    areWritesBlocked && isSameSyncQuorum(target, rule)
      ? [createAlarmDecision('writes-blocked', { cohort: rule.cohort.join(',') })]
      : [];
  const step = nextSyncQuorumChangeStep(rule, appliedQuorum, target);
  switch (step.kind) {
    case 'done':
      return alarms;
    case 'postgres':
      return [
        decideToSetSynchronousNames(
          rule,
          step.quorum,
          `Make commits wait for ${formatSyncQuorum(step.quorum)}.`,
          inputs,
        ),
        ...alarms,
      ];
    case 'store': {
      if (!server.synchronousNamesInForce) return alarms;
      if (step.waitsForFlush && !hasNewCohortFlushed(view, rule, server, appliedQuorum)) {
        const isChangeLsnRecorded = view.local.appliedSynchronousNames?.names === server.synchronousNames;
        return isChangeLsnRecorded
          ? alarms
          : [
              decideToSetSynchronousNames(
                rule,
                appliedQuorum,
                'Find the LSN at which the new synchronous_standby_names took effect.',
                inputs,
              ),
              ...alarms,
            ];
      }
      const nextRule = { ...rule, cohort: step.quorum.cohort, acks: step.quorum.acks };
      return [
        createStateChangeDecision(
          { ...view.state, rule: nextRule },
          describeSyncStandbyChange(view, rule, step.quorum, server),
          inputs,
        ),
        ...alarms,
      ];
    }
    default:
      return step satisfies never;
  }
}

/** Says which synchronous standbys were added or removed and why, and what a commit waits for afterwards. */
function describeSyncStandbyChange(
  { state, members }: AgentView,
  rule: QuorumRule,
  next: SyncQuorum,
  server: PrimaryServerReport,
): string {
  const explainRemoval = (id: MemberId): string => {
    if (state.members[id]?.lifecycle !== 'member') return 'it is being removed';
    if (state.durability.mode === 'async') return 'replication is now configured as asynchronous';
    if (isStopping(state.members[id])) return 'its service is stopping';
    if (members[id]?.report.server.kind === 'failing') return 'it cannot write to its disk';
    if (members[id]?.report.replayBlocker) return 'a long read holds its replay back';
    return getStreamingMembers(server, rule).has(id) ? 'the configuration excludes it' : 'it has stopped streaming WAL';
  };
  return (
    [
      ...rule.cohort
        .filter(id => !next.cohort.includes(id))
        .map(id => `${id} is no longer a synchronous standby, because ${explainRemoval(id)}.`),
      ...next.cohort
        .filter(id => !rule.cohort.includes(id))
        .map(id => `${id} has caught up, and is now a synchronous standby.`),
      ...(next.acks === 0 ? [] : [`Each commit waits for ${formatCommitQuorum(next)}.`]),
    ].join(' ') || 'Commits wait for no replica.'
  );
}

/**
 * Returns true if enough members of the new cohort have flushed everything that the old cohort may have acknowledged.
 */
function hasNewCohortFlushed(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  appliedQuorum: SyncQuorum,
): boolean {
  const applied = view.local.appliedSynchronousNames;
  if (applied === null || applied.names !== server.synchronousNames) return false;
  return countMembersFlushedTo(server, rule, appliedQuorum.cohort, applied.lsn) >= appliedQuorum.acks;
}

/** Returns the decision to set synchronous_standby_names to `quorum` for the rule's term. */
export function decideToSetSynchronousNames(
  rule: QuorumRule,
  quorum: SyncQuorum,
  reason: string,
  inputs: AgentDecision['inputs'] = {},
): AgentDecision {
  return createDecision(
    { kind: 'set-synchronous-names', synchronousNames: formatSynchronousStandbyNames(quorum, rule.term) },
    reason,
    inputs,
  );
}

function formatSyncQuorum(quorum: SyncQuorum): string {
  return quorum.acks === 0 ? 'nobody' : `${quorum.acks} of ${quorum.cohort.join(', ')}`;
}
