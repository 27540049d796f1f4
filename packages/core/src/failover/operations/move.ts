// Plans the move of a member to another machine, which is done by adding a new member there and removing the old one.

import type { ClusterState, MemberId, MemberSpec } from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { buildRollingRestartView } from './restart-view.ts';
import { type RollingRestartView, simulateRestartStep } from './rolling-restart.ts';

/** A request to replace member `from` with member `to`, which runs on another machine. */
export interface MemberMoveRequest {
  readonly from: MemberId;
  readonly to: MemberId;
}

export type MemberMoveStep =
  | { readonly kind: 'wait'; readonly reason: string }
  | { readonly kind: 'switchover'; readonly from: MemberId; readonly to: MemberId }
  | { readonly kind: 'remove'; readonly member: MemberId }
  | { readonly kind: 'refused'; readonly reason: string }
  | { readonly kind: 'done' };

/**
 * Returns the next step of a move:
 * 1. Wait until the new member is healthy.
 * 2. If the old member is the primary, switch over to the new member.
 * 3. Remove the old member, but only if enough synchronous standbys remain to acknowledge commits.
 *
 * The step depends only on the current state, so an interrupted move can be resumed.
 */
export function nextMemberMoveStep(
  state: ClusterState,
  reports: LiveMemberReports,
  move: MemberMoveRequest,
): MemberMoveStep {
  return planMemberMoveSteps(state, reports, move)[0]!;
}

/** Returns the next step of a move and, if that is a switchover, the step that is expected after it. */
export function planMemberMoveSteps(
  state: ClusterState,
  reports: LiveMemberReports,
  move: MemberMoveRequest,
): readonly MemberMoveStep[] {
  const view = buildRollingRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  const step = chooseStep(state, view, move);
  return step.kind === 'switchover' ? [step, chooseStep(state, simulateRestartStep(view, step), move)] : [step];
}

function chooseStep(state: ClusterState, view: RollingRestartView, { from, to }: MemberMoveRequest): MemberMoveStep {
  const successor = view.members.find(({ id }) => id === to);
  if (successor === undefined)
    return { kind: 'wait', reason: `${to} has not joined yet: start \`understudy member\` on the other machine` };
  if (state.members[from] === undefined) return { kind: 'done' };
  if (state.members[from].lifecycle === 'leaving') return { kind: 'wait', reason: `${from} is leaving` };
  if (view.primary === null) return { kind: 'wait', reason: 'no primary is accepting writes' };
  if (!successor.isHealthy) return { kind: 'wait', reason: `${to} is ${successor.healthProblem ?? 'not ready yet'}` };
  if (view.primary === from)
    return successor.isElectable
      ? { kind: 'switchover', from, to }
      : { kind: 'refused', reason: `${from} is the primary, and ${to} is marked nofailover.` };
  const hasEnoughSyncStandbys = staysSynchronousWithout(view, from);
  const unhealthy = view.members.find(({ id, isHealthy }) => id !== from && !isHealthy);
  // After a switchover, some replicas take a moment to reconnect.
  if (!hasEnoughSyncStandbys && unhealthy !== undefined)
    return { kind: 'wait', reason: `${unhealthy.id} is ${unhealthy.healthProblem ?? 'not back yet'}` };
  if (!hasEnoughSyncStandbys)
    return {
      kind: 'refused',
      reason: `Without ${from} fewer replicas would be left than commits wait for (${view.acks}).`,
    };
  return { kind: 'remove', member: from };
}

/** Returns true if enough healthy synchronous standbys remain without the member, or if commits need none. */
export function staysSynchronousWithout({ usesQuorum, acks, members }: RollingRestartView, removed: MemberId): boolean {
  const remaining = members.filter(({ id, isSyncStandby, isHealthy }) => id !== removed && isSyncStandby && isHealthy);
  return !usesQuorum || remaining.length >= Math.max(1, acks);
}

/**
 * Returns the members with their configured upstreams (`follows`) updated for a move. Replicas that streamed from the
 * old member now stream from the new member. If the new member itself streamed from the old member, it inherits the old
 * member's upstream.
 */
export function reassignCascadingReplicas(
  members: ClusterState['members'],
  { from, to }: MemberMoveRequest,
): ClusterState['members'] {
  const reassign = (spec: MemberSpec): MemberSpec => {
    if (spec.follows !== from) return spec;
    return { ...spec, follows: spec.id === to ? (members[from]?.follows ?? null) : to };
  };
  return Object.fromEntries(Object.values(members).map(spec => [spec.id, reassign(spec)]));
}
