// Implements `replica add` and `replica remove`.

import { type ClusterState, type MemberId, type MemberSpec, REPLICAS_MAX, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { followersMoved } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import { CHANGE_ATTEMPTS, type Desk, requireMember } from './desk.ts';
import { type MemberWish, newMember, nextMemberId } from './members.ts';
import { choosePort } from './ports.ts';

/** Where new members run: on this machine, avoiding the ports in use, or on other machines, where an operator must start them. */
export type NewMembers = { readonly where: 'here'; readonly takenPorts: () => readonly number[] } | { readonly where: 'elsewhere' };

/** Adds a member and waits until it runs as a replica. Throws `member-elsewhere`, `too-many-members`, `cluster-paused` or `timed-out`. */
export async function addReplica(
  desk: Desk,
  newMembers: NewMembers,
  settings: Settings,
  wish: MemberWish,
  timeoutMs: number,
): Promise<OperationResult> {
  if (newMembers.where === 'elsewhere') throw new UnderstudyError('member-elsewhere');
  const { id, port } = await join(desk, newMembers.takenPorts, settings, wish);
  const isReady = (): boolean =>
    desk.status.members.some(m => m.id === id && m.role === 'replica' && m.state === 'running' && m.detail === null);
  await desk.until(isReady, `A running ${id}`, timeoutMs);
  return { message: `${id} follows ${wish.follows ?? 'the primary'} on port ${port}.`, member: id, term: desk.status.term };
}

/** Adds a new member to the state. If a concurrent addition takes the chosen port, retries with another one. */
async function join(desk: Desk, takenPorts: () => readonly number[], settings: Settings, wish: MemberWish): Promise<MemberSpec> {
  const portsOf = (state: ClusterState): readonly number[] => Object.values(state.members).map(m => m.port);
  for (let attempt = 0; attempt < CHANGE_ATTEMPTS; attempt++) {
    const taken = new Set([...takenPorts(), ...portsOf(desk.state)]);
    const port = await choosePort(settings.host, { port: settings.memberPort, explicit: false, flag: 'memberPort' }, taken);
    let added: MemberSpec | null = null;
    await desk.change(state => {
      if (state.paused) throw new UnderstudyError('cluster-paused');
      if (Object.keys(state.members).length > REPLICAS_MAX) throw new UnderstudyError('too-many-members', { limit: REPLICAS_MAX + 1 });
      added = portsOf(state).includes(port) ? null : newMember(nextMemberId(state), settings.host, port, wish);
      return added ? { ...state, members: { ...state.members, [added.id]: added } } : state;
    }, 'An operator asked for another replica.');
    if (added) return added;
  }
  throw new UnderstudyError('timed-out', { what: 'A change of the state', limitMs: 0 });
}

/** Marks a member as leaving and waits until the agents have removed it. Its cascading replicas are moved to `successor`, if given. Throws `unknown-member`, `remove-primary`, `cluster-paused` or `timed-out`. */
export async function removeReplica(desk: Desk, id: MemberId, successor: MemberId | null, timeoutMs: number): Promise<OperationResult> {
  await desk.change(state => {
    const spec = requireMember(state, id);
    // A standby leader can be removed: another member succeeds it, and it then leaves like any replica.
    const isFollowed = state.standby && Object.values(state.members).some(each => each.id !== id && each.lifecycle === 'member');
    if (state.rule?.primary === id && !isFollowed) throw new UnderstudyError('remove-primary', { id });
    if (state.paused) throw new UnderstudyError('cluster-paused');
    const members: ClusterState['members'] = { ...state.members, [id]: { ...spec, lifecycle: 'leaving' } };
    return { ...state, members: successor === null ? members : followersMoved(members, { from: id, to: successor }) };
  }, `An operator asked to remove ${id}.`);
  await desk.until(() => !desk.state.members[id], `The removal of ${id}`, timeoutMs);
  return { message: `${id} was removed, and its data was deleted.`, member: id, term: desk.status.term };
}
