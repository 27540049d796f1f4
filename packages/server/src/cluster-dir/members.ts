// Builds member specs (a member's entry in the cluster state) and the initial state of a new cluster.

import type { ClusterState, DurabilitySettings, MemberId, MemberSpec, Settings } from '@understudy/core/cluster';

/** The options that an operator can set when adding a member. */
export type AddMemberOptions = Pick<MemberSpec, 'applyDelayMs' | 'follows'>;

const DEFAULT_MEMBER_OPTIONS: AddMemberOptions = { applyDelayMs: 0, follows: null };

/**
 * Returns a new member's weight in the load balancing of reads. A delayed replica exists to recover from mistakes, so
 * by default it serves no reads.
 */
export function defaultReadWeight(applyDelayMs: number): number {
  return applyDelayMs > 0 ? 0 : 100;
}

/** Creates the spec of a member with the defaults of `up` and `replica add`. */
export function createMemberSpec(
  id: MemberId,
  host: string,
  port: number,
  options: AddMemberOptions = DEFAULT_MEMBER_OPTIONS,
): MemberSpec {
  const readWeight = defaultReadWeight(options.applyDelayMs);
  return {
    id,
    host,
    port,
    priority: 100,
    nofailover: false,
    nosync: false,
    ...options,
    zone: null,
    readWeight,
    lifecycle: 'member',
  };
}

/**
 * Returns the next ID (n1, n2, …): one above the highest among the current members, so that gaps left by removed
 * members are not refilled.
 */
export function nextMemberId(state: ClusterState): MemberId {
  const numbers = Object.keys(state.members).map(id => Number(/^n(\d+)$/.exec(id)?.[1] ?? 0));
  return `n${Math.max(0, ...numbers) + 1}`;
}

/** On one machine, `whenAlone: auto` never blocks: its members share the disk whose loss a standby would cover. */
export function durabilityFromSettings(settings: Settings, machines: 'one' | 'several'): DurabilitySettings {
  const { durability: mode, acks, acksFrom, maxLossBytes } = settings;
  const whenAlone = settings.whenAlone !== 'auto' ? settings.whenAlone : machines === 'one' ? 'continue' : 'block';
  return { mode, acks, whenAlone, isWhenAloneAuto: settings.whenAlone === 'auto', acksFrom, maxLossBytes };
}

/** Returns the state of a cluster that has no data and no primary yet. */
export function createInitialState(
  name: string,
  members: readonly MemberSpec[],
  durability: DurabilitySettings,
): ClusterState {
  return {
    schema: 1,
    name,
    systemId: null,
    proposal: null,
    rule: null,
    members: Object.fromEntries(members.map(member => [member.id, member])),
    intent: null,
    paused: null,
    durability,
    history: [],
  };
}
