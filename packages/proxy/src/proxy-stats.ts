// The statistics that a proxy reports to its supervisor.

import type { ClientGroup, ExternalClusterStatus, RouterTraffic } from '@understudy/core/routing';

/** Counters since the proxy started, and current gauges. */
export interface ProxyStats extends RouterTraffic {
  readonly clients: number;
  /** Number of requests that are currently waiting for a primary to become available. */
  readonly held: number;
  readonly writes: number;
  /** Number of reads served by each member, including the primary. */
  readonly reads: Readonly<Record<string, number>>;
  readonly listening: { readonly host: string; readonly port: number } | null;
  /** Present while the router is at `maxClients`, and for some seconds afterwards. */
  readonly full?: { readonly maxClients: number; readonly groups: readonly ClientGroup[] } | undefined;
  /** Present only for servers that Understudy does not manage. */
  readonly externalCluster?: ExternalClusterStatus | undefined;
}
