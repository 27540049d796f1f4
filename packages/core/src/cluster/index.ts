// The types that all packages share: WAL positions, members, the cluster state, settings, errors and events.

export * from './access/rules.ts';
export * from './bytes.ts';
export * from './cluster-settings.ts';
export * from './did-you-mean.ts';
export * from './duration.ts';
export * from './errors.ts';
export * from './event-levels.ts';
export * from './events.ts';
export * from './extensions.ts';
export * from './failover-config.ts';
export * from './glossary.ts';
export * from './history/failover-timing.ts';
export * from './lsn.ts';
export * from './managed-roles.ts';
export * from './member.ts';
export * from './memory-sizing.ts';
export * from './postgres-settings.ts';
export * from './replication-slot.ts';
export * from './rule.ts';
export * from './server-report.ts';
export * from './settings.ts';
export * from './standby.ts';
export * from './state.ts';
export { deriveStateChangeEvents, type StateChangeCause } from './state-change-events.ts';
export { parseJsonWithLsns, stringifyWithLsns } from './state-json.ts';
export type * from './store.ts';
export * from './timeline.ts';
