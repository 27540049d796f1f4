// The failover logic, as pure functions of plain data. Start with `decide.ts`, then `election/election.ts`.
//
// Each subfolder imports only those listed before it: `model` (the view and the actions), `replication` (cohort, slots, following), `election`, `operations` (operator requests), `primary`, `standby` (standby clusters).

export type * from './action.ts';
export { ALARMS, type AlarmCode, type AlarmText, type ServerProblemCode } from './alarms.ts';
export { findIdleLsn } from './calm.ts';
export { type CohortStep, coversAckSet, nextCohortStep, isSameAckSet, widensElectionQuorum } from './cohort-plan.ts';
export { decide } from './decide.ts';
export { isElectionInProgress, isDelayingReplay, getActivePrimary } from './facts.ts';
export * from './heard.ts';
export { extractVote } from './recruits.ts';
export * from './lost-store.ts';
export * from './move.ts';
export { findReleaseBlocker } from './release.ts';
export * from './restart-view.ts';
export * from './rolling-restart.ts';
export * from './sight.ts';
export { ARCHIVE_SLOT, memberSlotName } from './slots.ts';
export * from './standby/index.ts';
export { type AckSet, parseSynchronousNames, formatSynchronousNames } from './synchronous-names.ts';
export { isStreamingInTerm, resolveUpstream } from './upstream.ts';
export type * from './view.ts';
export { filterByAckZone, shouldBeInCohort } from './zones.ts';
