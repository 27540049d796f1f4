// Adoption turns a running PostgreSQL server into a cluster member. This module has the pure part: the checks that come
// first, and the initial cluster state.

export type { AdoptionCheck } from './check-result.ts';
export * from './checks.ts';
export * from './initial-state.ts';
export * from './inspected-server.ts';
export * from './local-checks.ts';
