// Detects a primary that is running and reaches the store, but is partitioned from its cohort (the synchronous
// standbys), so that its commits cannot be acknowledged. The `rule` in the cluster state names the primary, the cohort,
// and the number of acknowledgements that a commit needs (`acks`). Each replica publishes the results of its connection
// probes in the `sight` field of its report.

import type { MemberId, PeerReachability, QuorumRule, ReplicaServerReport } from '../../cluster/index.ts';
import { lagBytes, maxLsn, parseReplicaApplicationName } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBecomePrimary,
  canBeSyncStandby,
  didTermBeginRecently,
  getMemberReport,
  isMemberLive,
  listPotentialVoters,
  msSinceTwoWayStoreContact,
} from '../model/view-queries.ts';

/**
 * The maximum lag of a replica that is counted as a synchronous standby of the next primary. With more lag a failover
 * would not pay off: waiting for that replica to catch up would block commits for longer than the current primary needs
 * to drop its unreachable replicas.
 */
const MAX_CATCH_UP_BYTES = 16 * 1024 * 1024;

export interface PartitionedPrimary {
  /** How long the cut-off replicas have received nothing from the primary (the minimum over all of them). */
  readonly silentMs: number;
  readonly cutOffReplicas: readonly MemberId[];
}

/**
 * Returns a description of the partition if both of these hold, and otherwise null:
 * 1. Too few cohort members can reach the primary to acknowledge a commit.
 * 2. Each possible successor can be reached by enough replicas to acknowledge its commits.
 *
 * Silence from the primary does not prove a partition, because a replica with a stalled disk receives no messages
 * either. A replica counts as cut off only if its connection attempts also got no response from the primary's machine.
 */
export function detectPartitionedPrimary(view: AgentView, rule: QuorumRule, nowMs: number): PartitionedPrimary | null {
  if (!rule.established || rule.acks === 0) return null;
  // If a partition already caused a recent failover, the network may be flapping, so do not fail over again. The
  // primary then blocks writes or continues without replicas, according to the `whenAlone` setting.
  if (didTermBeginRecently(view, nowMs, trigger => trigger === 'primary-unheard')) return null;
  const cutOffReplicas = rule.cohort.filter(id => isCutOffFromPrimary(view, rule, id, nowMs));
  // A cohort member that has not reported a partition may still be acknowledging commits.
  if (rule.cohort.length - cutOffReplicas.length >= rule.acks) return null;
  if (!canEveryCandidateGetAcks(view, rule, nowMs)) return null;
  return { cutOffReplicas, silentMs: Math.min(...cutOffReplicas.map(id => getReachability(view, id)!.silentMs)) };
}

function isCutOffFromPrimary(view: AgentView, rule: QuorumRule, id: MemberId, nowMs: number): boolean {
  const replica = getLiveReplica(view, id, nowMs);
  const reachability = getReachability(view, id);
  if (
    replica === null ||
    reachability === null ||
    parseReplicaApplicationName(replica.followsAs ?? '')?.term !== rule.term
  )
    return false;
  // Ignore a replica that receives nothing from the store, because it would not see the election or vote in it. Without
  // its vote, the election could only re-elect the current primary.
  if (msSinceTwoWayStoreContact(view, id) > view.config.leaseMs) return false;
  return reachability.silentMs >= view.config.streamVetoMs && reachability.lost.includes(rule.primary);
}

/**
 * Returns true if at least one caught-up replica could be elected, and each such replica is reachable by at least
 * `acks` other caught-up replicas that may be synchronous standbys.
 */
function canEveryCandidateGetAcks(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  const replicas = Object.keys(view.state.members).flatMap(id => {
    const server = id === rule.primary ? null : getLiveReplica(view, id, nowMs);
    return server === null || server.timeline !== rule.timeline ? [] : [{ id, lsn: getWalEndLsn(server) }];
  });
  const furthestLsn = replicas.reduce((max, { lsn }) => maxLsn(max, lsn), 0n);
  const caughtUp = replicas.filter(({ lsn }) => lagBytes(furthestLsn, lsn) <= MAX_CATCH_UP_BYTES).map(({ id }) => id);
  const countReplicasThatReach = (candidate: MemberId): number =>
    caughtUp.filter(
      id =>
        id !== candidate &&
        canBeSyncStandby(view.state.members[id]) &&
        getReachability(view, id)?.reached.includes(candidate),
    ).length;
  const electable = listPotentialVoters(view, rule, nowMs).filter(
    id => canBecomePrimary(view.state.members[id]) && caughtUp.includes(id),
  );
  return electable.length > 0 && electable.every(id => countReplicasThatReach(id) >= rule.acks);
}

function getLiveReplica(view: AgentView, id: MemberId, nowMs: number): ReplicaServerReport | null {
  const server = getMemberReport(view, id)?.server;
  return server?.kind === 'replica' && isMemberLive(view, id, nowMs) ? server : null;
}

function getReachability(view: AgentView, id: MemberId): PeerReachability | null {
  return getMemberReport(view, id)?.sight ?? null;
}

function getWalEndLsn({ walEnd, receiveLsn, replayLsn }: ReplicaServerReport): bigint {
  return walEnd?.lsn ?? maxLsn(receiveLsn ?? 0n, replayLsn ?? 0n);
}
