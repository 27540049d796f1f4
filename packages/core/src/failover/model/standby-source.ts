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

/** A server of the source, with the details that only the observing member needs and does not publish. */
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
  /** The servers that responded and can be followed. */
  readonly servers: readonly ObservedSourceServer[];
  readonly faults: readonly SourceServerFault[];
}

/**
 * Chooses the source server to stream from, or returns null if there is none. Among the servers on the newest timeline
 * it prefers the primary, then the current upstream, then the most advanced. A primary on an older timeline has been
 * replaced, and its new WAL may not be part of the source's history.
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
 * Returns the LSN at which the upstream's history forks off before the end of the local WAL, or null if the local WAL
 * has not diverged. An upstream that is behind on the same timeline, or on an older timeline, has not forked: it only
 * has to catch up.
 */
export function findForkPoint(localWalEnd: WalPosition, upstreamWalEnd: WalPosition): Lsn | null {
  if (localWalEnd.timeline >= upstreamWalEnd.timeline || isWalAncestor(localWalEnd, upstreamWalEnd)) return null;
  return findLastCommonLsn(localWalEnd, upstreamWalEnd);
}
