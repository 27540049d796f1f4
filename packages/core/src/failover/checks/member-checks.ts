// Checks and describes the operations that change which servers belong to the cluster: adding, removing, rebuilding and
// and moving a member.

import {
  blocksWhenAlone,
  type ClusterState,
  formatDuration,
  MAX_REPLICAS,
  type MemberId,
  UnderstudyError,
} from '../../cluster/index.ts';
import { isElectionInProgress } from '../model/view-queries.ts';
import { type MemberMoveRequest, planMemberMoveSteps, staysSynchronousWithout } from '../operations/move.ts';
import { buildRollingRestartView } from '../operations/restart-view.ts';
import { listRollbackMembers } from '../operations/rollback-check.ts';
import { type OperationInputs, type OperationPlan, type OperationRequest, requireMember } from './operation.ts';
import { planSwitchover } from './primary-checks.ts';

/** Throws `member-elsewhere`, `unknown-member` or `too-many-members`. */
export function planAddReplica(
  { state, newMemberLocation }: OperationInputs,
  { applyDelayMs = 0, follows = null }: Extract<OperationRequest, { kind: 'add-replica' }>,
): OperationPlan {
  if (newMemberLocation === 'elsewhere') throw new UnderstudyError('member-elsewhere');
  if (follows !== null) requireMember(state, follows);
  if (Object.keys(state.members).length > MAX_REPLICAS)
    throw new UnderstudyError('too-many-members', { limit: MAX_REPLICAS + 1 });
  const upstream = follows ?? state.rule?.primary ?? 'the primary, once there is one,';
  const delay = applyDelayMs > 0 ? `, and applies each change ${formatDuration(applyDelayMs)} later` : '';
  return {
    member: null,
    steps: [
      'A new member is created on this machine, with its own name, directory and port.',
      `All data of ${upstream} is copied while it keeps working, and every file is checked. The copy needs the same amount of disk space.`,
      ...(delay === '' && follows === null
        ? [`It follows ${upstream}, and becomes a synchronous standby as soon as it has caught up.`]
        : [`It follows ${upstream}${delay}. No commit waits for it.`]),
      delay === ''
        ? 'The router sends it reads, only a few at first.'
        : 'The router sends it no reads, and it never becomes the primary.',
    ],
  };
}

/** Throws `unknown-member` or `remove-primary`. */
export function planRemoveReplica(inputs: OperationInputs, id: MemberId): OperationPlan {
  const { state } = inputs;
  requireMember(state, id);
  // The primary cannot be removed. In a standby cluster, however, `rule.primary` names the standby leader: the member
  // that replicates from the other cluster. The standby leader can be removed, because another member takes over its
  // role and it then leaves like any replica.
  const canReplaceStandbyLeader =
    state.standby && Object.values(state.members).some(member => member.id !== id && member.lifecycle === 'member');
  if (state.rule?.primary === id && !canReplaceStandbyLeader) throw new UnderstudyError('remove-primary', { id });
  const { [id]: _removed, ...remaining } = state.members;
  return {
    member: id,
    steps: [
      `${id} gets no more reads, and is no longer a synchronous standby. Then it is stopped, and its data is deleted.`,
      ...describeWritesWithout(inputs, id, remaining),
      ...describeRollbackWithout(inputs, id),
    ],
  };
}

function describeRollbackWithout({ state }: OperationInputs, id: MemberId): readonly string[] {
  if (!state.upgrade || listRollbackMembers(state).join() !== id) return [];
  return [`A ROLLBACK BECOMES IMPOSSIBLE: ${id} has the last data of PostgreSQL ${state.upgrade.from}.`];
}

/** Warns if too few replicas acknowledge commits while the member `id` does not. `members` are those that remain. */
function describeWritesWithout(
  { state, reports }: OperationInputs,
  id: MemberId,
  members: ClusterState['members'] = state.members,
): readonly string[] {
  const view = buildRollingRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  const blocks = state.rule !== null && blocksWhenAlone({ ...state, members }, state.rule.primary);
  const consequence = blocks ? 'WRITES WILL BLOCK' : 'WRITES WILL NOT BE PROTECTED';
  return state.standby || staysSynchronousWithout(view, id)
    ? []
    : [`${consequence}: too few replicas are left to acknowledge them.`];
}

/**
 * A member's data may be replaced only while another member is the working primary of an established term, and so has
 * every acknowledged commit (guarantee G8). Throws `unknown-member`, `rebuild-refused` or `rebuild-elsewhere`.
 */
export function planRebuildReplica(inputs: OperationInputs, id: MemberId): OperationPlan {
  const { state, reports, localMember } = inputs;
  const { host } = requireMember(state, id);
  const refusal = (why: string): UnderstudyError => new UnderstudyError('rebuild-refused', { id, why });
  if (state.rule?.primary === id) throw refusal('it is the primary, and no other member is known to have all its data');
  const { primary } = buildRollingRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  if (primary === null || isElectionInProgress(state))
    throw refusal('no primary is accepting writes, so it may have the only copy of some commits');
  if (reports.get(primary)?.findings?.some(({ code }) => code === 'primary-damaged'))
    throw refusal(`the data of the primary, ${primary}, is damaged`);
  if ((localMember ?? id) !== id) throw new UnderstudyError('rebuild-elsewhere', { id, host });
  return {
    member: id,
    steps: [
      `${id} is stopped, and all data of ${primary} is copied to it. Every file is checked.`,
      `The previous data of ${id} is then deleted, including any WAL that no other member has.`,
      ...describeWritesWithout(inputs, id),
    ],
  };
}

/**
 * Throws `no-other-machine`, `bad-request`, `unknown-member` or `move-refused`. If the first step is a switchover, also
 * throws the errors of `planSwitchover`.
 */
export function planMove(inputs: OperationInputs, { from, to }: MemberMoveRequest): OperationPlan {
  const { state, reports } = inputs;
  if (inputs.newMemberLocation === 'here') throw new UnderstudyError('no-other-machine', { id: from });
  if (from === to) throw new UnderstudyError('bad-request', { why: 'a member cannot replace itself' });
  // `from` is gone after a finished move, and `to` may have yet to join, but one of them must exist.
  if (!state.members[to]) requireMember(state, from);
  const steps = planMemberMoveSteps(state, reports, { from, to });
  const refusal = steps.find(step => step.kind === 'refused');
  if (refusal) throw new UnderstudyError('move-refused', { why: refusal.reason });
  if (steps[0]?.kind === 'switchover') planSwitchover(inputs, to);
  if (!state.members[from]) return { member: to, steps: [`Nothing: ${from} is no longer a member.`] };
  const isPrimary = state.rule?.primary === from;
  const downstream = Object.values(state.members).flatMap(({ id, follows }) =>
    follows === from && id !== to ? [id] : [],
  );
  return {
    member: to,
    switchoverTo: isPrimary ? to : undefined,
    steps: [
      `The command waits until ${to} has joined, has a copy of all data, and is a synchronous standby.`,
      ...(isPrimary ? [`${to} becomes the primary; ${from} follows it.`] : []),
      `${from} is stopped, its data is deleted, and its service ends.`,
      ...describeRollbackWithout(inputs, from),
      ...(downstream.length > 0 ? [`${downstream.join(', ')} streams from ${to} instead of ${from}.`] : []),
    ],
  };
}
