// Adoption turns a running PostgreSQL server into a cluster member. This module contains the logic that needs no I/O:
// the preflight checks, of which `up --from` shares the comparison with the installation, and the initial cluster
// state.

export { blockingResult, type CheckResult, formatNameList, sortBySeverity } from './check-result.ts';
export * from './checks.ts';
export * from './copy-differences.ts';
export * from './inherited-settings.ts';
export * from './initial-state.ts';
export * from './inspected-server.ts';
export * from './local-checks.ts';
export * from './server-comparison.ts';
export type * from './server-contents.ts';
