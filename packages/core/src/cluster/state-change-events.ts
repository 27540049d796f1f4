// Derives cluster events from a change of the cluster state. Events come from comparing the old and the new state, so no code path can change the state without being logged.
//
// In the state, `rule` names the primary of the current term (election epoch) and its cohort (the synchronous standbys). The rule is `established` once enough of the cohort have caught up with a new primary. `intent` is a pending operator request.

import type { EventDraft } from './events.ts';
import type { MemberId } from './member.ts';
import type { ReplicationRule } from './rule.ts';
import type { ClusterState } from './state.ts';

/** The member that changed the state, the wall-clock time, and the reason. */
export interface StateChangeCause {
  readonly by: MemberId | null;
  readonly atMs: number;
  readonly reason: string;
  readonly inputs: EventDraft['inputs'];
}

/** Returns the events that describe the change from `oldState` to `newState`. */
export function deriveStateChangeEvents(
  before: ClusterState,
  after: ClusterState,
  cause: StateChangeCause,
): readonly EventDraft[] {
  const events: EventDraft[] = [];
  const emit = (
    kind: EventDraft['kind'],
    member: MemberId | null,
    term: number | null,
    inputs: EventDraft['inputs'] = {},
  ): void => {
    events.push({
      atMs: cause.atMs,
      kind,
      member,
      term,
      message: cause.reason,
      inputs: { ...cause.inputs, ...inputs },
    });
  };
  if (after.proposal && after.proposal.term !== before.proposal?.term) {
    emit('term-raised', cause.by, after.proposal.term, {
      trigger: after.proposal.trigger,
      noticedMs: after.proposal.noticedMs,
    });
  }
  if (before.standby && !after.standby)
    emit('cluster-promoted', after.rule?.primary ?? null, after.proposal?.term ?? null);
  if (!before.standby && after.standby) emit('cluster-demoted', after.rule?.primary ?? null, after.rule?.term ?? null);
  if (after.standby) emitStandbyLeaderEvent(before.rule, after.rule, emit);
  else if (after.rule && !before.standby) emitRuleEvents(before.rule, after.rule, emit);
  emitIntentEvents(before, after, cause, emit);
  if (!before.paused && after.paused) emit('paused', null, after.rule?.term ?? null);
  if ((before.paused && !after.paused) || (before.released && !after.released))
    emit('resumed', null, after.rule?.term ?? null);
  const term = after.rule?.term ?? null;
  if (!before.released && after.released) emit('release-requested', null, term);
  for (const id of after.released?.done ?? [])
    if (!before.released?.done.includes(id)) emit('server-released', id, term);
  for (const id of Object.keys(after.members)) if (!before.members[id]) emit('member-joined', id, null);
  for (const id of Object.keys(before.members)) if (!after.members[id]) emit('member-left', id, null);
  const lost = lostBytes(before, after);
  if (lost > 0) emit('data-lost', after.rule?.primary ?? null, after.rule?.term ?? null, { lostBytes: lost });
  return events;
}

type EmitEvent = (
  kind: EventDraft['kind'],
  member: MemberId | null,
  term: number | null,
  inputs?: EventDraft['inputs'],
) => void;

function emitRuleEvents(before: ReplicationRule | null, after: ReplicationRule, emit: EmitEvent): void {
  const inputs = { primary: after.primary, cohort: after.cohort.join(' '), acks: after.acks, timeline: after.timeline };
  if (!before) {
    emit('cluster-created', after.primary, after.term, inputs);
    return;
  }
  if (before.term !== after.term) emit('primary-elected', after.primary, after.term, inputs);
  if (after.established && (!before.established || before.term !== after.term))
    emit('primary-established', after.primary, after.term, inputs);
  if (before.term === after.term && (before.cohort.join() !== after.cohort.join() || before.acks !== after.acks)) {
    emit('cohort-changed', after.primary, after.term, inputs);
  }
  if (before.acks > 0 && after.acks === 0) emit('protection-lost', after.primary, after.term, inputs);
  if (before.acks === 0 && after.acks > 0) emit('protection-regained', after.primary, after.term, inputs);
}

/** A standby cluster has no synchronous standbys, so the only rule change worth an event is a change of its leader (the member that streams from the source cluster). */
function emitStandbyLeaderEvent(before: ReplicationRule | null, after: ReplicationRule | null, emit: EmitEvent): void {
  if (after && (before?.primary !== after.primary || before.term !== after.term))
    emit('standby-leader-changed', after.primary, after.term, { timeline: after.timeline });
}

const INTENT_EVENT_KINDS = {
  switchover: 'switchover-requested',
  failover: 'failover-requested',
  restart: 'restart-requested',
} as const;

function emitIntentEvents(before: ClusterState, after: ClusterState, cause: StateChangeCause, emit: EmitEvent): void {
  const term = after.rule?.term ?? null;
  if (after.intent && after.intent.id !== before.intent?.id) {
    const { intent } = after;
    emit(INTENT_EVENT_KINDS[intent.kind], intent.kind === 'restart' ? intent.member : intent.to, term, {
      intent: intent.id,
    });
  }
  if (before.intent && after.intent?.id !== before.intent.id) {
    // A switchover or failover has succeeded if the term has increased. A restart starts no new term, so its outcome is taken from the `restarted` input of the member that cleared the intent.
    const done =
      before.intent.kind === 'restart'
        ? cause.inputs['restarted'] === true
        : term !== null && term > before.intent.fromTerm;
    emit(done ? 'intent-done' : 'intent-refused', after.rule?.primary ?? null, term, { intent: before.intent.id });
  }
}

function lostBytes(before: ClusterState, after: ClusterState): number {
  const newest = after.history.at(-1);
  return newest && newest.term !== before.history.at(-1)?.term ? newest.lostBytes : 0;
}
