// The types that all packages share: WAL positions, members, the cluster state, settings, errors and events.

export * from './bytes.ts';
export * from './config.ts';
export * from './duration.ts';
export * from './lsn.ts';
export * from './member.ts';
export * from './nearest.ts';
export * from './own-roles.ts';
export * from './postgres-settings.ts';
export * from './rule.ts';
export * from './server-report.ts';
export * from './settings.ts';
export * from './standby.ts';
export * from './state.ts';
export * from './timeline.ts';
export * from './words.ts';
export * from './errors.ts';
export * from './event-levels.ts';
export * from './events.ts';
export type * from './store.ts';
export { decodeState, encodeState } from './state-text.ts';
export { type StateChangeCause, deriveStateChangeEvents } from './changes.ts';
