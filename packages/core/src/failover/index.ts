// The failover logic, as pure functions of plain data. Start with `decide.ts`, then `election/election.ts`.
//
// Each subfolder imports only those listed before it: `model` (the view and the actions), `replication` (cohort, slots, following), `election`, `operations` (operator requests), `primary`, `standby` (standby clusters).

export type * from './action.ts';
export { ALARMS, type AlarmCode, type AlarmText, type FindingCode } from './alarms.ts';
export { calmAt } from './calm.ts';
export { type CohortStep, covers, nextCohortStep, sameSet, widensElection } from './cohort-plan.ts';
export { decide } from './decide.ts';
export { electionUnderWay, isHoldingBack, leadingServer } from './facts.ts';
export * from './heard.ts';
export { recruitOf } from './recruits.ts';
export * from './lost-store.ts';
export * from './move.ts';
export { releaseRefusal } from './release.ts';
export * from './restart-view.ts';
export * from './rolling-restart.ts';
export * from './sight.ts';
export { ARCHIVE_SLOT, slotName } from './slots.ts';
export * from './standby/index.ts';
export { type AckSet, parseSynchronousNames, synchronousNames } from './synchronous-names.ts';
export { streamsUnder, upstreamOf } from './upstream.ts';
export type * from './view.ts';
export { countedByZone, isToCount } from './zones.ts';
