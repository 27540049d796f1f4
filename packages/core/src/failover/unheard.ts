// Detects a primary that is running and reaches the store, but is partitioned from its replicas, so that its commits cannot be acknowledged.

import type { MemberId, ReplicaServer, Rule, Sight } from '../cluster/index.ts';
import { lagBytes, maxLsn, parseStreamName } from '../cluster/index.ts';
import { absenceMs, beganLately, isLive, liveCandidates, mayLead, maySync, reportOf } from './facts.ts';
import type { View } from './view.ts';

/** A replica that lags by more than this would delay commits for longer than the primary takes to continue without replicas. */
const CATCH_UP_BYTES = 16 * 1024 * 1024;

export interface Unheard {
  /** How long all of these replicas have received nothing from the primary. */
  readonly silentMs: number;
  readonly by: readonly MemberId[];
}

/**
 * Returns the partition if too few cohort members can reach the primary to acknowledge a commit, and every possible successor is reachable by enough replicas. Otherwise returns null.
 *
 * Missing messages alone prove little, because a replica with a stalled disk receives none either. The replicas must also have probed the primary and got no response from its machine.
 */
export function unheardPrimary(view: View, rule: Rule, nowMs: number): Unheard | null {
  if (!rule.established || rule.acks === 0) return null;
  // On a flapping network, do not fail over again. The primary then handles the loss of its replicas according to `whenAlone`.
  if (beganLately(view, nowMs, trigger => trigger === 'primary-unheard')) return null;
  const by = rule.cohort.filter(id => hasLostPrimary(view, rule, id, nowMs));
  // A cohort member that has not reported a partition may still be acknowledging commits.
  if (rule.cohort.length - by.length >= rule.acks) return null;
  if (!isBetterPlaced(view, rule, nowMs)) return null;
  return { by, silentMs: Math.min(...by.map(id => publishedSight(view, id)!.silentMs)) };
}

function hasLostPrimary(view: View, rule: Rule, id: MemberId, nowMs: number): boolean {
  const replica = replicaOf(view, id, nowMs);
  const sight = publishedSight(view, id);
  if (replica === null || sight === null || parseStreamName(replica.followsAs ?? '')?.term !== rule.term) return false;
  // A replica that receives nothing from the store would not vote, and the election could then only choose the same primary again.
  if (absenceMs(view, id) > view.config.leaseMs) return false;
  return sight.silentMs >= view.config.streamVetoMs && sight.lost.includes(rule.primary);
}

/** Returns true if every member that an election could choose is reachable by at least `acks` replicas with little lag. */
function isBetterPlaced(view: View, rule: Rule, nowMs: number): boolean {
  const replicas = Object.keys(view.state.members).flatMap(id => {
    const server = id === rule.primary ? null : replicaOf(view, id, nowMs);
    return server === null || server.timeline !== rule.timeline ? [] : [{ id, lsn: endOf(server) }];
  });
  const furthest = replicas.reduce((most, { lsn }) => maxLsn(most, lsn), 0n);
  const close = replicas.filter(({ lsn }) => lagBytes(furthest, lsn) <= CATCH_UP_BYTES).map(({ id }) => id);
  const reach = (to: MemberId): number =>
    close.filter(id => id !== to && maySync(view.state.members[id]) && publishedSight(view, id)?.reached.includes(to)).length;
  const electable = liveCandidates(view, rule, nowMs).filter(id => mayLead(view.state.members[id]) && close.includes(id));
  return electable.length > 0 && electable.every(id => reach(id) >= rule.acks);
}

function replicaOf(view: View, id: MemberId, nowMs: number): ReplicaServer | null {
  const server = reportOf(view, id)?.server;
  return server?.kind === 'replica' && isLive(view, id, nowMs) ? server : null;
}

function publishedSight(view: View, id: MemberId): Sight | null {
  return reportOf(view, id)?.sight ?? null;
}

function endOf({ walEnd, receiveLsn, replayLsn }: ReplicaServer): bigint {
  return walEnd?.lsn ?? maxLsn(receiveLsn ?? 0n, replayLsn ?? 0n);
}
