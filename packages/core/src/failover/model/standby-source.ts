// A standby cluster replicates another cluster, its source. This file has the types for a member's observations of the
// source, and chooses the source server to stream from.

import {
  compareWalPositions,
  findForkPoint,
  type Lsn,
  type SourceConfiguration,
  type SourceServerAddress,
  type SourceServerFault,
  type SourceServerStatus,
  type WalPosition,
} from '../../cluster/index.ts';

/**
 * A server of the source cluster, as this member observed it. Extends the status that the member publishes with fields
 * that only the member itself needs.
 */
export interface ObservedSourceServer extends SourceServerStatus {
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
  /** Only the standby leader reads this. */
  readonly configuration?: SourceConfiguration | undefined;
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
 * Returns the furthest position among `servers`, or null if it is behind `previous`, the furthest one so far. A
 * position on another branch is not behind, because the source may have given up a higher timeline.
 */
export function findNewerSourcePosition(
  previous: WalPosition | null,
  servers: readonly WalPosition[],
): WalPosition | null {
  const furthest = servers.toSorted(compareWalPositions).at(-1);
  if (
    !furthest ||
    (previous && compareWalPositions(furthest, previous) < 0 && findForkPoint(furthest, previous) === null)
  )
    return null;
  return { timeline: furthest.timeline, lsn: furthest.lsn, history: furthest.history };
}
