// The failover logic, as pure functions of plain data. Start with `decide.ts`, then `election/election.ts`.
//
// Each subfolder imports only those listed before it: `model` (the inputs and outputs of a decision), `replication`
// (synchronous standbys, slots, streaming), `election`, `operations` (operator requests), `primary`, `standby` (standby
// clusters), `checks` (whether an operation is allowed, and what it would do).

export { findRefusal, listAlarmAdvice } from './checks/alarm-advice.ts';
export { findArchivedLoss, listForcedCandidates } from './checks/archive-check.ts';
export { checkOperation } from './checks/check-operation.ts';
export {
  type OperationInputs,
  type OperationPlan,
  type OperationRequest,
  type RestartRequest,
  requireMember,
} from './checks/operation.ts';
export { resolveRestartScope } from './checks/primary-checks.ts';
export { planPromotion, requireDemotable } from './checks/standby-checks.ts';
export { decideNextActions } from './decide.ts';
export { withFirstPrimary } from './election/bootstrap.ts';
export { shouldLetLeaseExpire } from './election/fencing.ts';
export * from './election/observed-member.ts';
export * from './election/quorum-read.ts';
export * from './election/reachability.ts';
export { isPrimaryAgentSilent } from './election/triggers.ts';
export { mayOldPrimaryServeReads } from './election/view-expiry.ts';
export { getVoteFromReport } from './election/votes.ts';
export { getLsnIfClusterIdle } from './idle.ts';
export type * from './model/action.ts';
export * from './model/conditions/advice.ts';
export * from './model/conditions/agent-alarms.ts';
export { type AlarmDetails, fillPlaceholders, formatAlarm } from './model/conditions/condition.ts';
export * from './model/conditions/object-names.ts';
export * from './model/conditions/table.ts';
export type * from './model/view.ts';
export { getActivePrimary, getHighestTerm, isDelayingReplay, isElectionInProgress } from './model/view-queries.ts';
export * from './operations/major-upgrade.ts';
export * from './operations/member-stop.ts';
export * from './operations/move.ts';
export * from './operations/restart-view.ts';
export * from './operations/restore.ts';
export * from './operations/rollback-check.ts';
export * from './operations/rolling-restart.ts';
export * from './operations/settings-rollback.ts';
export * from './operations/takeover.ts';
export { chooseBlockingSyncQuorum, countMembersFlushedTo } from './replication/cohort.ts';
export {
  doElectionAndCommitQuorumsOverlap,
  isElectionQuorumAtLeastAsStrict,
  nextSyncQuorumChangeStep,
} from './replication/cohort-plan.ts';
export { shouldBeStreaming } from './replication/follow.ts';
export {
  assessLogicalSlots,
  describeLostLogicalSlots,
  isUsableSlotCopy,
  type LogicalSlotRisk,
} from './replication/logical-slots.ts';
export { areSynchronousNamesSafe, describeProtectionGap } from './replication/protection.ts';
export * from './replication/repeated-fault.ts';
export * from './replication/replay-conflict.ts';
export { getAppliedLagMs, getSimulatedLagMs, PAUSED_LAG_MS, withSimulatedLag } from './replication/simulated-lag.ts';
export * from './replication/slot-maintenance.ts';
export { ARCHIVE_SLOT, isManagedSlotName, MANAGED_SLOT_PREFIX, memberSlotName } from './replication/slots.ts';
export * from './replication/synchronous-names.ts';
export { isStreamingInTerm, resolveCascadeUpstream } from './replication/upstream.ts';
export * from './replication/vacuum-horizon.ts';
export { filterSyncStandbysByZone, shouldBeSyncStandby } from './replication/zones.ts';
export * from './standby/index.ts';
export * from './store-recovery.ts';
