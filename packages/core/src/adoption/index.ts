// Adoption turns a running PostgreSQL server into a cluster member. This module has the pure part: the checks that come first, and the initial cluster state.

export type { AdoptionCheck } from './finding.ts';
export * from './found.ts';
export * from './judge.ts';
export * from './state.ts';
export * from './one-machine.ts';
