// Plans a rolling restart: the replicas restart one at a time, and a switchover then restarts the primary.
//
// Two constraints shape the order. Enough synchronous standbys must stay up for commits to be acknowledged. And a replica's limits (`HOT_STANDBY_SETTINGS`, such as max_connections) must never be below its primary's, so raised limits reach the replicas first and lowered limits reach the primary first.

import type { MemberId, StandbyLimits } from '../cluster/index.ts';
import { HOT_STANDBY_SETTINGS } from '../cluster/index.ts';

/** The state of one member, as far as it matters for a rolling restart. */
export interface RestartCandidate {
  readonly id: MemberId;
  /** True if the member's server is in the restart's scope and has not been restarted yet. */
  readonly isDue: boolean;
  /** True if the member is the writable primary, or streams in the current term and is in the cohort if it should be. No other operation may be running on it. */
  readonly isWell: boolean;
  /** Why the member is not healthy, for display. Null if it is. */
  readonly detail: string | null;
  readonly inCohort: boolean;
  readonly mayLead: boolean;
  readonly limits: StandbyLimits | null;
  /** False for a replica that has not yet replayed the limits that its primary logged at startup. */
  readonly knowsLimits: boolean;
}

/** The input of `nextRestartStep`. */
export interface RestartView {
  /** The primary, or null if none accepts writes at the moment. */
  readonly primary: MemberId | null;
  /** Number of cohort members that a commit waits for. */
  readonly acks: number;
  /** True if durability is `quorum`, so that commits must stay synchronously replicated. */
  readonly protects: boolean;
  /** The members that are not leaving, in order of preference as the primary. */
  readonly members: readonly RestartCandidate[];
}

export type RestartStep =
  /** Restart the member in place, in its current role. */
  | { readonly kind: 'restart'; readonly member: MemberId }
  /** Switch over to another member. The old primary comes back as a replica, which restarts it. */
  | { readonly kind: 'switchover'; readonly from: MemberId; readonly to: MemberId }
  | { readonly kind: 'wait'; readonly why: string }
  | { readonly kind: 'refused'; readonly why: string }
  | { readonly kind: 'done' };

/**
 * Returns the next step of a rolling restart. The step depends only on the view, so an interrupted restart can be resumed.
 *
 * No step takes down a replica that commits depend on, and no replica is started with a limit below its primary's, because it would refuse to start. A primary whose limits are being lowered restarts first, in place.
 */
export function nextRestartStep(view: RestartView): RestartStep {
  const leader = view.members.find(({ id }) => id === view.primary);
  const away = view.members.find(({ isWell }) => !isWell);
  if (leader === undefined) return { kind: 'wait', why: 'no primary is accepting writes' };
  if (away !== undefined) return { kind: 'wait', why: `${away.id} is ${away.detail ?? 'not back yet'}` };
  const due = view.members.filter(member => member.isDue && member !== leader).map(member => raised(member, leader));
  const fitting = due.filter(member => fits(member, leader));
  const next = fitting.find(mayStart) ?? fitting[0];
  if (next !== undefined) return restartReplica(view, next);
  if (leader.isDue) return due.length > 0 ? restartInPlace(view, leader) : restartPrimary(view, leader);
  return { kind: 'done' };
}

/** Returns the member with the limits that it will actually start with. If a replica's configuration is behind, its agent raises each limit to the value that the primary has and will keep. */
function raised(member: RestartCandidate, leader: RestartCandidate | undefined): RestartCandidate {
  if (member.limits === null || leader === undefined || member.id === leader.id) return member;
  const kept = (name: string): number => Math.min(running(leader)[name] ?? 0, (leader.isDue ? configured : running)(leader)[name] ?? 0);
  const limits = Object.entries(configured(member)).map(([name, value]) => [name, Math.max(value, kept(name))] as const);
  return { ...member, limits: { ...member.limits, configured: Object.fromEntries(limits) } };
}

function restartReplica(view: RestartView, member: RestartCandidate): RestartStep {
  if (!staysProtected(view, member)) return { kind: 'refused', why: unprotected(view, member) };
  if (!mayStart(member)) return { kind: 'wait', why: `${member.id} has not replayed the start of the primary yet` };
  return { kind: 'restart', member: member.id };
}

/** A replica's running limits already satisfy the WAL that it has replayed. So it only has to wait for the primary's new limits if one of its own is being lowered, which takes longest on a delayed replica. */
function mayStart(member: RestartCandidate): boolean {
  return member.knowsLimits || (member.limits !== null && lacking(configured(member), running(member)) === null);
}

/** Prefers a switchover, which interrupts clients least. If no replica can take over while keeping the commit quorum, the primary restarts in place. */
function restartPrimary(view: RestartView, leader: RestartCandidate): RestartStep {
  const others = view.members.filter(member => member !== leader);
  const successor = others.find(
    member =>
      member.mayLead &&
      (member.inCohort || view.acks === 0) &&
      staysProtected(view, member) &&
      fits(leader, member) &&
      others.every(other => isWithin(member, other)),
  );
  if (successor !== undefined) return { kind: 'switchover', from: leader.id, to: successor.id };
  return restartInPlace(view, leader);
}

/** Refuses if the primary would come back with a limit above a replica's, because that replica would stop replaying. */
function restartInPlace(view: RestartView, leader: RestartCandidate): RestartStep {
  const lesser = view.members.find(member => member !== leader && lacking(running(member), configured(leader)) !== null);
  if (lesser === undefined) return { kind: 'restart', member: leader.id };
  const name = lacking(running(lesser), configured(leader));
  const why = `One limit is raised (${name}) and another one is lowered, so neither the primary ${leader.id} nor its replica ${lesser.id} can restart first. Change one limit first, then the other.`;
  return { kind: 'refused', why };
}

/** Returns true if at least `acks` cohort members remain while this member is down or is the primary. */
function staysProtected({ protects, acks, members }: RestartView, without: RestartCandidate): boolean {
  if (!protects || !without.inCohort) return true;
  return acks > 0 && members.filter(member => member.inCohort && member.id !== without.id).length >= acks;
}

function unprotected({ acks }: RestartView, { id }: RestartCandidate): string {
  return `While ${id} restarts, fewer replicas would be left than commits wait for (${acks}). Writes would block, or would not be protected.`;
}

/** Returns true if the member's configured limits allow it to start as a replica of `primary`. */
function fits(member: RestartCandidate, primary: RestartCandidate): boolean {
  return lacking(configured(member), running(primary)) === null;
}

/** Returns true if no running limit of the prospective primary exceeds that of the replica. */
function isWithin(leader: RestartCandidate, replica: RestartCandidate): boolean {
  return lacking(running(replica), running(leader)) === null;
}

type Limits = Readonly<Record<string, number>>;

function running({ limits }: RestartCandidate): Limits {
  return limits?.running ?? {};
}

function configured({ limits }: RestartCandidate): Limits {
  return limits?.configured ?? {};
}

/** Returns the name of the first limit that is lower on the replica than on the primary, or null if there is none. Unknown values are ignored. */
function lacking(replica: Limits, primary: Limits): string | null {
  const known = (limits: Limits, name: string): number | null => limits[name] ?? null;
  return HOT_STANDBY_SETTINGS.find(name => (known(replica, name) ?? Number.POSITIVE_INFINITY) < (known(primary, name) ?? 0)) ?? null;
}

/** Returns the view that is expected after `step` has succeeded. */
export function afterStep(view: RestartView, step: RestartStep): RestartView {
  const leader = view.members.find(({ id }) => id === view.primary);
  const renew = (id: MemberId): readonly RestartCandidate[] =>
    view.members.map(member => (member.id === id ? renewed(raised(member, leader)) : member));
  switch (step.kind) {
    case 'restart':
      return { ...view, members: renew(step.member) };
    case 'switchover': {
      const swap = (member: RestartCandidate): RestartCandidate =>
        member.id === step.to ? { ...member, inCohort: false } : member.id === step.from ? { ...member, inCohort: view.acks > 0 } : member;
      return { ...view, primary: step.to, members: renew(step.from).map(swap) };
    }
    case 'wait':
    case 'refused':
    case 'done':
      return view;
    default:
      return step satisfies never;
  }
}

function renewed(member: RestartCandidate): RestartCandidate {
  const { limits } = member;
  return { ...member, isDue: false, limits: limits && { ...limits, running: limits.configured } };
}

/** Returns all remaining steps, assuming that each succeeds. The last step (`done`, `wait` or `refused`) gives the outcome. */
export function foreseenSteps(view: RestartView): readonly RestartStep[] {
  const steps: RestartStep[] = [];
  for (let now = view; steps.length <= 2 * view.members.length; now = afterStep(now, steps.at(-1)!)) {
    const step = nextRestartStep(now);
    steps.push(step);
    if (step.kind !== 'restart' && step.kind !== 'switchover') break;
  }
  return steps;
}
