// Adoption turns a running PostgreSQL server into a cluster member. This module contains the logic that needs no I/O:
// the preflight checks and the initial cluster state.

export type { AdoptionCheckResult } from './check-result.ts';
export * from './checks.ts';
export * from './initial-state.ts';
export * from './inspected-server.ts';
export * from './local-checks.ts';
