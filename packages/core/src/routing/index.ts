// Routing policy: which server may run a statement, given the topology, replica positions and the consistency level. This code performs no I/O; the router package acts on its decisions.

export * from './address.ts';
export * from './causality.ts';
export * from './choose.ts';
export * from './discovered.ts';
export * from './discovery.ts';
export * from './floors.ts';
export * from './histogram.ts';
export * from './lag-clock.ts';
export * from './levels.ts';
export * from './lost-commit.ts';
export * from './patroni.ts';
export * from './pick.ts';
export * from './probes.ts';
export type * from './read-need.ts';
export * from './reasons.ts';
export * from './replica.ts';
export * from './requirement.ts';
export type * from './routed.ts';
export * from './self-report.ts';
export * from './server-clock.ts';
export * from './tokens.ts';
export * from './topology.ts';
export * from './traffic.ts';
export { type DrainDeadline, findDrainingIntent, buildTopology } from './topology-of.ts';
export * from './view.ts';
export * from './waiting.ts';
export * from './xid-boundaries.ts';
