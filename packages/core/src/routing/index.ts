// Routing policy: which server may run a statement, given the topology, replica positions and the consistency level.
// This code performs no I/O; the router package acts on its decisions.

export * from './address.ts';
export * from './budget/allocate.ts';
export * from './budget/sequence-hold.ts';
export * from './budget/shares.ts';
export * from './budget/uploads.ts';
export * from './budget/waits.ts';
export {
  buildTopology,
  type DrainDeadline,
  findComparableSourcePosition,
  findOperationRequiringDrain,
} from './build-topology.ts';
export * from './checkout/decide-checkout.ts';
export * from './checkout/leftovers.ts';
export * from './choose-server.ts';
export * from './client-limit.ts';
export * from './commit-bound.ts';
export * from './commit-status.ts';
export * from './connection-url.ts';
export * from './consistency-levels.ts';
export * from './consistency-state.ts';
export * from './consistency-token.ts';
export * from './cost-comparison.ts';
export * from './discovery/external-restart.ts';
export type * from './discovery/external-status.ts';
export * from './discovery/patroni.ts';
export * from './discovery/role-query.ts';
export * from './discovery/settings-query.ts';
export * from './discovery/topology-discovery.ts';
export * from './floors.ts';
export * from './freshness-requirement.ts';
export * from './lag-tracker.ts';
export * from './load-balancer.ts';
export * from './overdue-reads.ts';
export * from './placement.ts';
export * from './probes.ts';
export * from './read-barrier.ts';
export * from './replay-rate.ts';
export * from './replica-state.ts';
export * from './route-reasons.ts';
export * from './router-view.ts';
export * from './server-clock.ts';
export * from './speculation.ts';
export * from './stats/capacity-limit.ts';
export * from './stats/histogram.ts';
export * from './stats/read-routes.ts';
export type * from './stats/statement-sample.ts';
export * from './stats/traffic.ts';
export * from './stats/unused-replicas.ts';
export * from './topology.ts';
export * from './unusable-replicas.ts';
export * from './wait-queue.ts';
export * from './xid-boundaries.ts';
