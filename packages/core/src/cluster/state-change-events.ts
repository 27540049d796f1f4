// Derives cluster events from a change of the cluster state. Events come from comparing the old and the new state, so
// every change is logged, whichever code made it.
//
// The fields of the state that are compared here:
// - `rule` names the primary of the current term (election epoch) and its synchronous standbys (`cohort`).
//   `rule.established` is true once enough of these standbys have caught up with a new primary.
// - `intent` is the pending operator request.

import { formatBytes } from './bytes.ts';
import type { UnsavedEvent } from './events.ts';
import { appendFailoverTiming } from './failover-timing.ts';
import type { MemberId } from './member.ts';
import type { QuorumRule } from './rule.ts';
import type { ClusterState } from './state.ts';
import { describeCompletedChange, findLastPrimaryChange } from './wording/primary-change.ts';
import { formatCommitQuorum } from './wording/synchronous-standbys.ts';

/** The author of a change to the cluster state, the wall-clock time, and the reason. */
export interface StateChangeCause {
  readonly by: MemberId | null;
  readonly atMs: number;
  readonly reason: string;
  /** Details that are added to the `inputs` of every event derived from this change. */
  readonly inputs: UnsavedEvent['inputs'];
}

/** Returns the events that describe the change from `oldState` to `newState`. */
export function deriveStateChangeEvents(
  oldState: ClusterState,
  newState: ClusterState,
  cause: StateChangeCause,
): readonly UnsavedEvent[] {
  const events: UnsavedEvent[] = [];
  const emit: EmitEvent = (kind, member, term, inputs = {}, message = cause.reason) => {
    events.push({
      atMs: cause.atMs,
      kind,
      member,
      term,
      message,
      inputs: { ...cause.inputs, ...inputs },
    });
  };
  if (newState.proposal && newState.proposal.term !== oldState.proposal?.term) {
    emit(
      'term-raised',
      cause.by,
      newState.proposal.term,
      {
        trigger: newState.proposal.trigger,
        noticedMs: newState.proposal.noticedMs,
      },
      newState.proposal.trigger === 'promotion'
        ? 'A server of this standby cluster is being promoted to primary.'
        : cause.reason,
    );
  }
  if (oldState.standby && !newState.standby)
    emit('cluster-promoted', newState.rule?.primary ?? null, newState.proposal?.term ?? null);
  if (!oldState.standby && newState.standby)
    emit('cluster-demoted', newState.rule?.primary ?? null, newState.rule?.term ?? null);
  if (newState.standby) emitStandbyLeaderEvent(oldState.rule, newState.rule, emit);
  else if (newState.rule && !oldState.standby) emitRuleEvents(oldState.rule, newState.rule, newState, emit);
  emitOperatorRequestEvents(oldState, newState, cause, emit);
  if (!oldState.paused && newState.paused) emit('paused', null, newState.rule?.term ?? null);
  if (oldState.paused && !newState.paused) emit('resumed', null, newState.rule?.term ?? null);
  const term = newState.rule?.term ?? null;
  if (oldState.postgres?.version !== newState.postgres?.version) emit('settings-changed', cause.by, term);
  if (oldState.access?.version !== newState.access?.version) emit('access-changed', cause.by, term);
  for (const id of Object.keys(newState.members))
    if (!oldState.members[id]) emit('member-joined', id, null, {}, `${id} was added to the cluster.`);
  for (const id of Object.keys(oldState.members))
    if (!newState.members[id]) emit('member-left', id, null, {}, `${id} was removed from the cluster.`);
  const newlyLostBytes = getNewlyLostBytes(oldState, newState);
  if (newlyLostBytes > 0)
    emit(
      'data-lost',
      newState.rule?.primary ?? null,
      newState.rule?.term ?? null,
      { lostBytes: newlyLostBytes },
      `The failover loses commits: the new primary ${newState.rule?.primary} lacks at least the last ${formatBytes(newlyLostBytes)} of the old primary's WAL. If the old primary returns, that WAL is saved for inspection, but not applied.`,
    );
  return events.map(event =>
    event.kind === 'primary-established'
      ? { ...event, message: appendFailoverTiming(event.message, newState.history, event.term) }
      : event,
  );
}

type EmitEvent = (
  kind: UnsavedEvent['kind'],
  member: MemberId | null,
  term: number | null,
  inputs?: UnsavedEvent['inputs'],
  message?: string,
) => void;

function emitRuleEvents(
  oldRule: QuorumRule | null,
  newRule: QuorumRule,
  newState: ClusterState,
  emit: EmitEvent,
): void {
  const inputs = {
    primary: newRule.primary,
    cohort: newRule.cohort.join(' '),
    acks: newRule.acks,
    timeline: newRule.timeline,
  };
  if (!oldRule) {
    emit('cluster-created', newRule.primary, newRule.term, inputs);
    return;
  }
  if (oldRule.term !== newRule.term) emit('primary-elected', newRule.primary, newRule.term, inputs);
  if (newRule.established && (!oldRule.established || oldRule.term !== newRule.term)) {
    const change = findLastPrimaryChange(newState);
    const trigger = newState.history.findLast(record => record.trigger !== 'election-stalled')?.trigger ?? null;
    const message = change?.kind === 'setup' || change === null ? undefined : describeCompletedChange(change);
    emit(
      'primary-established',
      newRule.primary,
      newRule.term,
      { ...inputs, trigger: change?.kind === 'setup' ? 'bootstrap' : trigger },
      message,
    );
  }
  if (
    oldRule.term === newRule.term &&
    (oldRule.cohort.join() !== newRule.cohort.join() || oldRule.acks !== newRule.acks)
  ) {
    emit('cohort-changed', newRule.primary, newRule.term, inputs);
  }
  if (oldRule.acks > 0 && newRule.acks === 0)
    emit(
      'protection-lost',
      newRule.primary,
      newRule.term,
      inputs,
      `The primary ${newRule.primary} has no synchronous standby. Writes continue without one, so commits from now on are lost if ${newRule.primary} is lost, and there is no automatic failover. This ends when a replica has caught up.`,
    );
  if (!oldRule.protectionGap && newRule.protectionGap) emit('protection-lost', newRule.primary, newRule.term, inputs);
  if ((oldRule.acks === 0 || oldRule.protectionGap) && newRule.acks > 0 && !newRule.protectionGap)
    emit(
      'protection-regained',
      newRule.primary,
      newRule.term,
      inputs,
      `Replication is synchronous: each commit waits for ${formatCommitQuorum(newRule)}, and survives the loss of the primary ${newRule.primary}.`,
    );
}

/**
 * A standby cluster has no synchronous standbys, so the only rule change worth an event is a change of its leader (the
 * member that streams from the source cluster).
 */
function emitStandbyLeaderEvent(oldRule: QuorumRule | null, newRule: QuorumRule | null, emit: EmitEvent): void {
  if (newRule && (oldRule?.primary !== newRule.primary || oldRule.term !== newRule.term))
    emit('standby-leader-changed', newRule.primary, newRule.term, { timeline: newRule.timeline });
}

const OPERATOR_REQUEST_EVENT_KINDS = {
  switchover: 'switchover-requested',
  failover: 'failover-requested',
  restart: 'restart-requested',
} as const;

function emitOperatorRequestEvents(
  oldState: ClusterState,
  newState: ClusterState,
  cause: StateChangeCause,
  emit: EmitEvent,
): void {
  const term = newState.rule?.term ?? null;
  if (newState.intent && newState.intent.id !== oldState.intent?.id) {
    const { intent } = newState;
    emit(OPERATOR_REQUEST_EVENT_KINDS[intent.kind], intent.kind === 'restart' ? intent.member : intent.to, term, {
      intent: intent.id,
    });
  }
  if (oldState.intent && newState.intent?.id !== oldState.intent.id) {
    // A switchover or failover has succeeded if the term has increased. A restart starts no new term, so the member
    // that clears a restart request reports the outcome in `cause.inputs.restarted`.
    const succeeded =
      oldState.intent.kind === 'restart'
        ? cause.inputs['restarted'] === true
        : term !== null && term > oldState.intent.fromTerm;
    emit(succeeded ? 'intent-done' : 'intent-refused', newState.rule?.primary ?? null, term, {
      intent: oldState.intent.id,
    });
  }
}

function getNewlyLostBytes(oldState: ClusterState, newState: ClusterState): number {
  const latestTermRecord = newState.history.at(-1);
  return latestTermRecord && latestTermRecord.term !== oldState.history.at(-1)?.term ? latestTermRecord.lostBytes : 0;
}
