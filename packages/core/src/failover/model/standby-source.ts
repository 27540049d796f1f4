// A standby cluster replicates another cluster, its source. This file has the types for a member's observations of the
// source, and chooses the source server to stream from.

import {
  findLastCommonLsn,
  isWalAncestor,
  type Lsn,
  type SourceServerAddress,
  type SourceServerFault,
  type SourceServerStatus,
  type TimelineHistory,
  type WalPosition,
} from '../../cluster/index.ts';

/**
 * A server of the source cluster, as this member observed it. Extends the status that the member publishes with fields
 * that only the member itself needs.
 */
export interface ObservedSourceServer extends SourceServerStatus {
  readonly history: TimelineHistory;
  /**
   * The LSN from which this cluster's slot retains WAL on the server. Null if the slot does not exist or has been
   * invalidated.
   */
  readonly slotLsn: Lsn | null;
}

/** The result of this agent's last observation of the source. */
export interface ObservedSourceCluster {
  /** The source's system identifier in decimal, or null until one of its servers has responded. */
  readonly systemId: string | null;
  /** The servers that responded and are suitable to stream from. */
  readonly servers: readonly ObservedSourceServer[];
  /** The source servers that cannot be streamed from at present, each with the reason. */
  readonly faults: readonly SourceServerFault[];
}

/**
 * Chooses the source server to stream from, or returns null if there is none. Only servers on the newest timeline
 * qualify: a primary on an older timeline has been replaced, and its new WAL may not be part of the source's history.
 * The order of preference is the primary, then the current upstream, then the server with the most WAL.
 */
export function chooseSourceServer(
  servers: readonly ObservedSourceServer[],
  currentUpstream: SourceServerAddress | null,
): ObservedSourceServer | null {
  const newestTimeline = Math.max(...servers.map(({ timeline }) => timeline));
  const rank = (server: ObservedSourceServer): number =>
    (server.role === 'primary' ? 2 : 0) + (currentUpstream && isSameAddress(server, currentUpstream) ? 1 : 0);
  const onNewestTimeline = servers.filter(({ timeline }) => timeline === newestTimeline);
  return (
    onNewestTimeline.toSorted((a, b) => rank(b) - rank(a) || (b.lsn > a.lsn ? 1 : b.lsn < a.lsn ? -1 : 0))[0] ?? null
  );
}

export function isSameAddress(a: SourceServerAddress, b: SourceServerAddress): boolean {
  return a.host === b.host && a.port === b.port;
}

/**
 * Returns the LSN at which the local WAL diverged from the upstream's history, or null if it has not diverged. An
 * upstream that is behind on the same timeline, or is on an older timeline, does not count as divergence, because that
 * upstream only has to catch up.
 */
export function findForkPoint(localWalEnd: WalPosition, upstreamWalEnd: WalPosition): Lsn | null {
  if (localWalEnd.timeline >= upstreamWalEnd.timeline || isWalAncestor(localWalEnd, upstreamWalEnd)) return null;
  return findLastCommonLsn(localWalEnd, upstreamWalEnd);
}
