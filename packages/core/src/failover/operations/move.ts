// Plans the move of a member to another machine, which is done by adding a new member there and removing the old one.

import type { ClusterState, MemberId, MemberSpec } from '../../cluster/index.ts';
import { buildRestartView, type LiveReports } from './restart-view.ts';

/** A request to replace member `from` with member `to`, which runs on another machine. */
export interface MemberMoveRequest {
  readonly from: MemberId;
  readonly to: MemberId;
}

export type MoveStep =
  | { readonly kind: 'wait'; readonly why: string }
  | { readonly kind: 'switchover'; readonly from: MemberId; readonly to: MemberId }
  | { readonly kind: 'remove'; readonly member: MemberId }
  | { readonly kind: 'refused'; readonly why: string }
  | { readonly kind: 'done' };

/**
 * Returns the next step of a move: wait until the new member is healthy, switch over to it if the old member is the primary, then remove the old member.
 *
 * The step depends only on the current state, so an interrupted move can be resumed. The old member is removed only if enough synchronous standbys remain to acknowledge commits.
 */
export function nextMoveStep(state: ClusterState, reports: LiveReports, { from, to }: MemberMoveRequest): MoveStep {
  const view = buildRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  const successor = view.members.find(({ id }) => id === to);
  if (successor === undefined)
    return { kind: 'wait', why: `${to} has not joined yet: start \`understudy member\` on the other machine` };
  if (state.members[from] === undefined) return { kind: 'done' };
  if (state.members[from].lifecycle === 'leaving') return { kind: 'wait', why: `${from} is leaving` };
  if (view.primary === null) return { kind: 'wait', why: 'no primary is accepting writes' };
  if (!successor.isHealthy) return { kind: 'wait', why: `${to} is ${successor.detail ?? 'not ready yet'}` };
  if (view.primary === from)
    return successor.isElectable
      ? { kind: 'switchover', from, to }
      : { kind: 'refused', why: `${from} leads, and ${to} is marked nofailover.` };
  const others = view.members.filter(({ id }) => id !== from);
  const remaining = others.filter(({ inCohort, isHealthy }) => inCohort && isHealthy).length;
  const isEnough = !view.usesQuorum || remaining >= Math.max(1, view.acks);
  const unhealthy = others.find(({ isHealthy }) => !isHealthy);
  // After a switchover, some replicas take a moment to reconnect.
  if (!isEnough && unhealthy !== undefined)
    return { kind: 'wait', why: `${unhealthy.id} is ${unhealthy.detail ?? 'not back yet'}` };
  if (!isEnough)
    return {
      kind: 'refused',
      why: `Without ${from} fewer replicas would be left than commits wait for (${view.acks}).`,
    };
  return { kind: 'remove', member: from };
}

/**
 * Returns the members with their cascading replication updated for a move. Replicas that followed `from` now follow
 * `to`. If `to` itself followed `from`, it takes over the upstream of `from`.
 */
export function reassignFollowers(
  members: ClusterState['members'],
  { from, to }: MemberMoveRequest,
): ClusterState['members'] {
  const reassign = (spec: MemberSpec): MemberSpec => {
    if (spec.follows !== from) return spec;
    return { ...spec, follows: spec.id === to ? (members[from]?.follows ?? null) : to };
  };
  return Object.fromEntries(Object.values(members).map(spec => [spec.id, reassign(spec)]));
}
