// Another build of Understudy, or this build on another runtime, as a benchmark peer.

import { BENCH_SETTINGS, BenchCluster } from '../lib/cluster.ts';
import type { MissingPeer, Peer, PeerConfig } from './peer.ts';

/** Starts a separate cluster for this peer. The CPU time of its servers is not counted. */
export async function startOther({ other }: PeerConfig): Promise<Peer | MissingPeer> {
  if (other === null) return { name: 'other', missing: 'name a checkout with --against, or a runtime with --runtime' };
  const cluster = await BenchCluster.start({
    keptDirectory: null,
    replicas: 2,
    postgres: BENCH_SETTINGS,
    program: other,
  });
  await cluster.warmUp();
  return {
    name: 'other',
    version: other.join(' '),
    endpoint: () => cluster.router,
    pids: () => [cluster.routerPid],
    stop: () => cluster.stop(),
  };
}
