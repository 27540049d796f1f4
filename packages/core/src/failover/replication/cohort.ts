// Maintains the cohort (the synchronous standbys) on the primary: adds replicas that have caught up and removes those that are absent, in the safe order given by `nextSyncQuorumChangeStep`. The store records the cohort in the `rule` of the cluster state, along with the current term (election epoch) and the number of acknowledgements that a commit needs (`acks`).

import type { MemberId, PrimaryServer, ReplicationRule, ReplicationSender } from '../../cluster/index.ts';
import { lagBytes, parseStreamName } from '../../cluster/index.ts';
import type { Decision } from '../model/action.ts';
import { raiseAlarm } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import { canJoinCohort, createDecision, isMemberLive, updateClusterState } from '../model/view-queries.ts';
import { isSameAckSet, nextCohortStep } from './cohort-plan.ts';
import { type AckSet, formatSynchronousNames, parseSynchronousNames } from './synchronous-names.ts';
import { filterByAckZone } from './zones.ts';

/** A replica joins the cohort only if it lags by at most this much. With more lag it would only delay commits. */
const MAX_JOIN_LAG_BYTES = 4 * 1024 * 1024;

/** Returns the walsender of each member that streams from this primary in the current term. */
export function getStreamingMembers(
  server: PrimaryServer,
  rule: ReplicationRule,
): ReadonlyMap<MemberId, ReplicationSender> {
  const streaming = new Map<MemberId, ReplicationSender>();
  for (const sender of server.senders) {
    const name = parseStreamName(sender.applicationName);
    if (name !== null && name.term === rule.term && sender.state === 'streaming') streaming.set(name.id, sender);
  }
  return streaming;
}

/** Returns how many members of `cohort` stream from this primary and have flushed `lsn`. */
export function countFlushedMembers(
  server: PrimaryServer,
  rule: ReplicationRule,
  cohort: readonly MemberId[],
  lsn: bigint,
): number {
  const streaming = getStreamingMembers(server, rule);
  return cohort.filter(id => (streaming.get(id)?.flushLsn ?? -1n) >= lsn).length;
}

/**
 * Returns the cohort that the primary should have: current members that have not been absent too long, plus streaming
 * replicas that have caught up.
 */
export function computeDesiredAckSet(
  view: AgentView,
  rule: ReplicationRule,
  server: PrimaryServer,
  nowMs: number,
): AckSet {
  const { durability, members } = view.state;
  if (durability.mode === 'async') return { cohort: [], acks: 0 };
  const streaming = getStreamingMembers(server, rule);
  const shouldStay = (id: MemberId): boolean => {
    const streamedAtMs = Math.max(view.local.streamedAtMs[id] ?? 0, view.local.startedAtMs, view.local.seen.ruleAtMs);
    return nowMs - streamedAtMs <= view.config.replicaTimeoutMs;
  };
  const shouldJoin = (id: MemberId): boolean => {
    const flushLsn = streaming.get(id)?.flushLsn ?? null;
    return (
      flushLsn !== null && isMemberLive(view, id, nowMs) && lagBytes(server.flushLsn, flushLsn) <= MAX_JOIN_LAG_BYTES
    );
  };
  const eligible = Object.keys(members)
    .filter(
      id =>
        id !== rule.primary &&
        canJoinCohort(members[id]) &&
        (rule.cohort.includes(id) ? shouldStay(id) : shouldJoin(id)),
    )
    .sort();
  const cohort = filterByAckZone(view.state, rule.primary, eligible);
  // With `whenAlone: block` and no usable replica, the current cohort is left in place so that writes wait for it. Absent members stay in it, but members that their configuration or zone excludes do not.
  const currentEligible = filterByAckZone(
    view.state,
    rule.primary,
    rule.cohort.filter(id => canJoinCohort(members[id])),
  );
  const isAlone =
    cohort.length === 0 ||
    !filterByAckZone(view.state, rule.primary, [...cohort, ...currentEligible]).some(id => cohort.includes(id));
  if (isAlone && durability.whenAlone === 'block')
    return { cohort: currentEligible, acks: Math.min(rule.acks, currentEligible.length) };
  return { cohort, acks: Math.min(durability.acks, cohort.length) };
}

/** Returns the next step towards the desired cohort, plus an alarm if writes are blocked. */
export function reconcileCohort(
  view: AgentView,
  rule: ReplicationRule,
  server: PrimaryServer,
  nowMs: number,
): readonly Decision[] {
  const inForce = parseSynchronousNames(server.synchronousNames, rule.term);
  const target = computeDesiredAckSet(view, rule, server, nowMs);
  const inputs = { store: formatAckSet(rule), postgres: server.synchronousNames, target: formatAckSet(target) };
  if (inForce === null)
    return [applySynchronousNames(rule, rule, 'synchronous_standby_names does not match this term.', inputs)];
  const areWritesBlocked =
    rule.acks > 0 && rule.cohort.every(id => nowMs - (view.local.streamedAtMs[id] ?? 0) > view.config.replicaTimeoutMs);
  const alarms =
    areWritesBlocked && isSameAckSet(target, rule)
      ? [raiseAlarm('writes-blocked', { cohort: rule.cohort.join(',') })]
      : [];
  const step = nextCohortStep(rule, inForce, target);
  switch (step.kind) {
    case 'done':
      return alarms;
    case 'postgres':
      return [
        applySynchronousNames(rule, step.set, `Make commits wait for ${formatAckSet(step.set)}.`, inputs),
        ...alarms,
      ];
    case 'store': {
      if (!server.synchronousNamesInForce) return alarms;
      if (step.barrier && !hasPassedBarrier(view, rule, server, inForce)) {
        const isBarrierRecorded = view.local.namesInForceSince?.names === server.synchronousNames;
        return isBarrierRecorded
          ? alarms
          : [
              applySynchronousNames(
                rule,
                inForce,
                'Find the LSN at which the new synchronous_standby_names took effect.',
                inputs,
              ),
              ...alarms,
            ];
      }
      const next = { ...rule, cohort: step.set.cohort, acks: step.set.acks };
      return [
        updateClusterState({ ...view.state, rule: next }, `The cohort becomes ${formatAckSet(step.set)}.`, inputs),
        ...alarms,
      ];
    }
    default:
      return step satisfies never;
  }
}

/**
 * Returns true if enough members of the new cohort have flushed everything that the old cohort may have acknowledged.
 */
function hasPassedBarrier(view: AgentView, rule: ReplicationRule, server: PrimaryServer, inForce: AckSet): boolean {
  const since = view.local.namesInForceSince;
  if (since === null || since.names !== server.synchronousNames) return false;
  return countFlushedMembers(server, rule, inForce.cohort, since.lsn) >= inForce.acks;
}

/** Returns the decision to set synchronous_standby_names to `quorum` for the rule's term. */
export function applySynchronousNames(
  rule: ReplicationRule,
  set: AckSet,
  reason: string,
  inputs: Decision['inputs'] = {},
): Decision {
  return createDecision(
    { kind: 'set-synchronous-names', synchronousNames: formatSynchronousNames(set, rule.term) },
    reason,
    inputs,
  );
}

function formatAckSet(set: AckSet): string {
  return set.acks === 0 ? 'nobody' : `${set.acks} of ${set.cohort.join(', ')}`;
}
