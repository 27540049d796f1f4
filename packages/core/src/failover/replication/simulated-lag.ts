// Replication lag that a test has asked for. Unlike on a delayed replica, routing and failover know nothing of it, so
// that they treat the replica like one that is really behind.

import { MAX_APPLY_DELAY_MS, type MemberId } from '../../cluster/member.ts';
import type { ClusterState } from '../../cluster/state.ts';

/** The lag that stands for paused replication. A replica on which pg_wal_replay_pause() was called gets no reads. */
export const PAUSED_LAG_MS: number = MAX_APPLY_DELAY_MS;

type LagState = Pick<ClusterState, 'members' | 'rule' | 'proposal' | 'intent'>;

/** Returns a member's simulated lag in milliseconds, or 0. The lag ends with the term in which it was set. */
export function getSimulatedLagMs({ members, rule, proposal }: LagState, id: MemberId): number {
  const lag = members[id]?.simulatedLag;
  return lag !== undefined && lag.term === Math.max(rule?.term ?? 0, proposal?.term ?? 0) ? lag.delayMs : 0;
}

/**
 * Returns the lag that a replica applies now. A replica must replay all its WAL before it can vote, be promoted or
 * start to stream, so the lag is suspended during an operator's request and while the replica does not stream.
 */
export function getAppliedLagMs(state: LagState, id: MemberId, isStreaming: boolean): number {
  return isStreaming && state.intent === null ? getSimulatedLagMs(state, id) : 0;
}

/** Returns the state in which these members have this lag. 0 removes it. */
export function withSimulatedLag<S extends LagState>(state: S, ids: readonly MemberId[], delayMs: number): S {
  if (ids.every(id => getSimulatedLagMs(state, id) === delayMs)) return state;
  const members = Object.values(state.members).map(spec => {
    if (!ids.includes(spec.id)) return [spec.id, spec];
    const { simulatedLag: _previous, ...rest } = spec;
    return [spec.id, delayMs === 0 ? rest : { ...rest, simulatedLag: { term: state.rule?.term ?? 0, delayMs } }];
  });
  return { ...state, members: Object.fromEntries(members) };
}
