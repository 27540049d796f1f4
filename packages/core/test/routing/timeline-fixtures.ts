// Builds topologies with a given timeline history, for the commit status tests.

import type { RoutableServer, Topology } from '../../src/routing/index.ts';

/** Returns a topology whose primary is on the last of these timelines, with the earlier ones as its history. */
export function topologyWithTimelines(timelines: readonly number[], xidBoundary?: string): Topology {
  const timeline = timelines.at(-1) as number;
  const server: RoutableServer = { id: 'n1', host: 'h', port: 1, timeline, weight: 1, zone: null };
  const history = timelines.slice(0, -1).map(each => ({ timeline: each, endLsn: 1n }));
  return {
    term: timeline,
    primary: { kind: 'open', server },
    replicas: [],
    history,
    ...(xidBoundary === undefined ? {} : { xidBoundary }),
  };
}
