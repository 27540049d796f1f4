// Implements `replica add`, `replica rebuild` and `replica remove`.

import {
  type ClusterState,
  type MemberId,
  type MemberSpec,
  type Settings,
  UnderstudyError,
} from '@understudy/core/cluster';
import { reassignCascadingReplicas, requireMember, withoutRollbackMember } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import { type AddMemberOptions, createMemberSpec, nextMemberId } from '../cluster-dir/members.ts';
import { MAX_STATE_UPDATE_ATTEMPTS, type OperationContext } from './context.ts';

/**
 * Where new members run. With `here` they run on this machine and get their port from `claimPort`, which avoids
 * `usedPorts`. With `elsewhere` they run on other machines, where an operator must start them.
 */
export type MemberPlacement =
  | { readonly where: 'here'; readonly claimPort: (usedPorts: readonly number[]) => Promise<number> }
  | { readonly where: 'elsewhere' };

/** Adds a member and waits until it runs as a replica. Throws the errors of `checkOperation`, or `timed-out`. */
export async function addReplica(
  context: OperationContext,
  placement: MemberPlacement,
  settings: Settings,
  options: AddMemberOptions,
  timeoutMs: number,
): Promise<OperationResult> {
  const { id, port } = await addMemberToState(context, placement, settings, options);
  await waitUntilReplicaRuns(context, id, timeoutMs);
  return {
    message: `${id} follows ${options.follows ?? 'the primary'} on port ${port}.`,
    member: id,
    term: context.status.term,
  };
}

/** Stops a local member, calls `check`, moves the member's data away unless that throws, and starts the member. */
export type SetDataAside = (id: MemberId, check: () => void) => Promise<void>;

/** Has a member cloned again, and waits until it runs. Throws the errors of `checkOperation`, or `timed-out`. */
export async function rebuildReplica(
  context: OperationContext,
  id: MemberId,
  setDataAside: SetDataAside,
  timeoutMs: number,
): Promise<OperationResult> {
  // The primary may fail while the member stops, so the check is repeated then.
  await setDataAside(id, () => void context.check({ kind: 'rebuild-replica', id }));
  await waitUntilReplicaRuns(context, id, timeoutMs);
  return { message: `${id} has a new copy of the data, and runs as a replica.`, member: id, term: context.status.term };
}

/** How long a new replica may fail, or neither copy nor replay. */
const STALL_TIMEOUT_MS = 3_600_000;

/** Throws `member-failing`, `timed-out`, or `unknown-member` if the member is removed meanwhile. */
function waitUntilReplicaRuns(context: OperationContext, id: MemberId, timeoutMs: number): Promise<void> {
  let workedAtMs = performance.now();
  const checkFailure = context.watchForLastingFailure(`The copy for ${id}`, id);
  const isReady = (): boolean => {
    requireMember(context.state, id);
    checkFailure();
    const member = context.status.members.find(each => each.id === id);
    if ((member?.copied || member?.replaying) && member.failure === undefined) workedAtMs = performance.now();
    if (performance.now() - workedAtMs > STALL_TIMEOUT_MS)
      throw context.createTimeoutError(`A running ${id}`, STALL_TIMEOUT_MS);
    return member?.role === 'replica' && member.state === 'running' && member.detail === null;
  };
  return context.waitUntil(isReady, `A running ${id}`, timeoutMs);
}

/** Adds a new member to the state. If a concurrent addition takes the chosen port, retries with another one. */
async function addMemberToState(
  context: OperationContext,
  placement: MemberPlacement,
  settings: Settings,
  options: AddMemberOptions,
): Promise<MemberSpec> {
  const usedPorts = (state: ClusterState): readonly number[] => Object.values(state.members).map(m => m.port);
  for (let attempt = 0; attempt < MAX_STATE_UPDATE_ATTEMPTS; attempt++) {
    const port = placement.where === 'here' ? await placement.claimPort(usedPorts(context.state)) : settings.memberPort;
    let addedMember: MemberSpec | null = null;
    await context.updateState(state => {
      context.check({ kind: 'add-replica', ...options }, state);
      addedMember = usedPorts(state).includes(port)
        ? null
        : createMemberSpec(nextMemberId(state), settings.host, port, options);
      return addedMember ? { ...state, members: { ...state.members, [addedMember.id]: addedMember } } : state;
    }, 'An operator asked for another replica.');
    if (addedMember) return addedMember;
  }
  throw new UnderstudyError('state-conflict', { attempts: MAX_STATE_UPDATE_ATTEMPTS });
}

/**
 * Marks a member as leaving and waits until the agents have removed it. If `successor` is given, the replicas that
 * stream from the member are switched to `successor`. Throws the errors of `checkOperation`, or `timed-out`.
 */
export async function removeReplica(
  context: OperationContext,
  id: MemberId,
  successor: MemberId | null,
  timeoutMs: number,
): Promise<OperationResult> {
  await context.updateState(state => {
    context.check({ kind: 'remove-replica', id }, state);
    const members: ClusterState['members'] = {
      ...state.members,
      [id]: { ...state.members[id]!, lifecycle: 'leaving' },
    };
    return {
      ...withoutRollbackMember(state, id),
      members: successor === null ? members : reassignCascadingReplicas(members, { from: id, to: successor }),
    };
  }, `An operator asked to remove ${id}.`);
  await context.waitUntil(() => !context.state.members[id], `The removal of ${id}`, timeoutMs);
  return { message: `${id} was removed, and its data was deleted.`, member: id, term: context.status.term };
}
