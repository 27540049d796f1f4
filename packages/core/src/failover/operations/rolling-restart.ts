// Plans a rolling restart: the replicas restart one at a time, and a switchover then restarts the primary.
//
// Two constraints shape the order. Enough synchronous standbys must stay up for commits to be acknowledged. And a
// replica's limits (`HOT_STANDBY_SETTINGS`, such as max_connections) must never be below its primary's, so raised
// limits reach the replicas first and lowered limits reach the primary first.

import { HOT_STANDBY_SETTINGS, type HotStandbySettingValues, type MemberId } from '../../cluster/index.ts';

/** The state of one member, as far as it matters for a rolling restart. */
export interface RollingRestartMember {
  readonly id: MemberId;
  /** True if the member's server is in the restart's scope and has not been restarted yet. */
  readonly needsRestart: boolean;
  /**
   * True if the member runs no operation other than a reconfiguration, and is working in its role. A primary must
   * accept writes. A replica must be streaming the current primary's WAL, and be a synchronous standby if it is meant
   * to be one.
   */
  readonly isHealthy: boolean;
  /** Why the member is not healthy, for display. Null if it is. */
  readonly healthProblem: string | null;
  readonly isSyncStandby: boolean;
  readonly isElectable: boolean;
  /** True if a switchover to the member would be refused for a missing library. */
  readonly lacksLibraries?: boolean;
  /** The running and configured values of `HOT_STANDBY_SETTINGS`, or null if they are unknown. */
  readonly limits: HotStandbySettingValues | null;
  /** False for a replica that has not yet replayed the WAL record in which the primary logged its limits at startup. */
  readonly hasReplayedPrimaryLimits: boolean;
  /** True until the member has checked the collations of its running server. */
  readonly areCollationsUnchecked?: boolean;
  /** The name and the error of that check, if it keeps failing. */
  readonly collationFailure?: string | undefined;
  /** True if the running server sorts text differently from the primary. */
  readonly hasOtherCollations?: boolean;
}

/** The input of `nextRestartStep`. */
export interface RollingRestartView {
  /** The primary, or null if none accepts writes at the moment. */
  readonly primary: MemberId | null;
  /** Number of synchronous standbys that a commit waits for. */
  readonly acks: number;
  /** True if durability is `quorum`, so that commits must stay synchronously replicated. */
  readonly usesQuorum: boolean;
  /** The members that are not leaving, ordered from the most to the least preferred candidate for primary. */
  readonly members: readonly RollingRestartMember[];
}

export type RestartStep =
  /** Restart the member in place, in its current role. */
  | { readonly kind: 'restart'; readonly member: MemberId }
  /**
   * Switch over to another member. The old primary shuts down and comes back as a replica, which counts as its restart.
   */
  | { readonly kind: 'switchover'; readonly from: MemberId; readonly to: MemberId }
  | { readonly kind: 'wait'; readonly reason: string }
  | { readonly kind: 'refused'; readonly reason: string }
  | { readonly kind: 'done' };

/**
 * Returns the next step of a rolling restart. The step depends only on the view, so an interrupted restart can be
 * resumed.
 *
 * No step takes down a replica that commits depend on. No step restarts a replica with a limit below the primary's,
 * because PostgreSQL would refuse to start. A primary whose limits are being lowered restarts first, in place.
 */
export function nextRestartStep(view: RollingRestartView): RestartStep {
  const primaryMember = view.members.find(({ id }) => id === view.primary);
  const unhealthy = view.members.find(({ isHealthy }) => !isHealthy);
  if (primaryMember === undefined) return { kind: 'wait', reason: 'no primary is accepting writes' };
  if (unhealthy !== undefined)
    return { kind: 'wait', reason: `${unhealthy.id} is ${unhealthy.healthProblem ?? 'not back yet'}` };
  const collationStep = checkCollations(view, primaryMember);
  if (collationStep !== null) return collationStep;
  const replicasToRestart = view.members
    .filter(member => member.needsRestart && member !== primaryMember)
    .map(member => withRaisedLimits(member, primaryMember));
  const compatible = replicasToRestart.filter(member => canStartAsReplicaOf(member, primaryMember));
  const nextReplica = compatible.find(canRestartWithoutAwaitingReplay) ?? compatible[0];
  if (nextReplica !== undefined) return planReplicaRestart(view, nextReplica);
  if (primaryMember.needsRestart)
    return replicasToRestart.length > 0
      ? planPrimaryRestartInPlace(view, primaryMember)
      : planPrimaryRestart(view, primaryMember);
  return { kind: 'done' };
}

/** Returns the step that keeps a restart from leading to a rebuild of indexes, during which clients wait, or null. */
function checkCollations({ members }: RollingRestartView, primaryMember: RollingRestartMember): RestartStep | null {
  if (!primaryMember.needsRestart) return null;
  // A member that has yet to restart may be about to get the previous build back.
  const member = members.find(each => !each.needsRestart && (each.areCollationsUnchecked || each.hasOtherCollations));
  if (member === undefined) return null;
  const { id, areCollationsUnchecked, collationFailure } = member;
  if (collationFailure) return { kind: 'refused', reason: `${id} keeps failing at ${collationFailure}.` };
  if (areCollationsUnchecked) return { kind: 'wait', reason: `${id} has not checked its collations yet` };
  const reason = `${id} sorts text differently from the primary, and \`understudy status\` has the details. Install the previous build again, or run \`understudy switchover --to ${id}\`, which rebuilds the indexes.`;
  return { kind: 'refused', reason };
}

/**
 * Returns the member with the limits that it will actually start with. If a replica's configured limit is below the
 * primary's running value, the agent raises the limit to that value at startup. If the primary has yet to be restarted,
 * this function uses the lower of the primary's running and configured values.
 */
function withRaisedLimits(
  member: RollingRestartMember,
  primaryMember: RollingRestartMember | undefined,
): RollingRestartMember {
  if (member.limits === null || primaryMember === undefined || member.id === primaryMember.id) return member;
  const primaryLimit = (name: string): number =>
    Math.min(
      getRunningLimits(primaryMember)[name] ?? 0,
      (primaryMember.needsRestart ? getConfiguredLimits : getRunningLimits)(primaryMember)[name] ?? 0,
    );
  const limits = Object.entries(getConfiguredLimits(member)).map(
    ([name, value]) => [name, Math.max(value, primaryLimit(name))] as const,
  );
  return { ...member, limits: { ...member.limits, configured: Object.fromEntries(limits) } };
}

function planReplicaRestart(view: RollingRestartView, member: RollingRestartMember): RestartStep {
  if (!keepsCommitQuorum(view, member)) return { kind: 'refused', reason: formatQuorumRefusal(view, member) };
  if (!canRestartWithoutAwaitingReplay(member))
    return { kind: 'wait', reason: `${member.id} has not replayed the start of the primary yet` };
  return { kind: 'restart', member: member.id };
}

/**
 * Returns true if the replica can restart without waiting for replay. A replica refuses to start with a limit below the
 * last value that it has replayed from the primary. A replica whose limits are being lowered must therefore first
 * replay the primary's new, lower values. That takes longest on a delayed replica.
 */
function canRestartWithoutAwaitingReplay(member: RollingRestartMember): boolean {
  return (
    member.hasReplayedPrimaryLimits ||
    (member.limits !== null && findLowerLimit(getConfiguredLimits(member), getRunningLimits(member)) === null)
  );
}

/**
 * Returns the step that restarts the primary. A switchover is preferred, because it interrupts clients least. The
 * primary restarts in place if no replica can take over with compatible limits while keeping the commit quorum.
 */
function planPrimaryRestart(view: RollingRestartView, primaryMember: RollingRestartMember): RestartStep {
  const others = view.members.filter(member => member !== primaryMember);
  const successor = others.find(
    member =>
      member.isElectable &&
      !member.lacksLibraries &&
      (member.isSyncStandby || view.acks === 0) &&
      keepsCommitQuorum(view, member) &&
      canStartAsReplicaOf(primaryMember, member) &&
      others.every(other => canBePrimaryOf(member, other)),
  );
  if (successor !== undefined) return { kind: 'switchover', from: primaryMember.id, to: successor.id };
  return planPrimaryRestartInPlace(view, primaryMember);
}

/**
 * Returns a step that restarts the primary without a switchover. Refuses if the primary would come back with a limit
 * above a replica's, because that replica would stop replaying.
 */
function planPrimaryRestartInPlace(view: RollingRestartView, primaryMember: RollingRestartMember): RestartStep {
  const blockingReplica = view.members.find(
    member =>
      member !== primaryMember && findLowerLimit(getRunningLimits(member), getConfiguredLimits(primaryMember)) !== null,
  );
  if (blockingReplica === undefined) return { kind: 'restart', member: primaryMember.id };
  const settingName = findLowerLimit(getRunningLimits(blockingReplica), getConfiguredLimits(primaryMember));
  const reason = `One limit is raised (${settingName}) and another one is lowered, so neither the primary ${primaryMember.id} nor its replica ${blockingReplica.id} can restart first. Change one limit first, then the other.`;
  return { kind: 'refused', reason };
}

/**
 * Returns true if commits stay synchronously replicated without `excludedMember`, which is about to be restarted or
 * promoted. That takes at least `acks` other synchronous standbys. Always true if durability is not `quorum`, or if the
 * member is not a synchronous standby.
 */
function keepsCommitQuorum(
  { usesQuorum, acks, members }: RollingRestartView,
  excludedMember: RollingRestartMember,
): boolean {
  if (!usesQuorum || !excludedMember.isSyncStandby) return true;
  return acks > 0 && members.filter(member => member.isSyncStandby && member.id !== excludedMember.id).length >= acks;
}

function formatQuorumRefusal({ acks }: RollingRestartView, { id }: RollingRestartMember): string {
  return `While ${id} restarts, fewer replicas would be left than commits wait for (${acks}). Writes would block, or would not be protected.`;
}

/** Returns true if the member's configured limits allow it to start as a replica of `primary`. */
function canStartAsReplicaOf(member: RollingRestartMember, primary: RollingRestartMember): boolean {
  return findLowerLimit(getConfiguredLimits(member), getRunningLimits(primary)) === null;
}

/** Returns true if each running limit of the prospective primary is at most the replica's running limit. */
function canBePrimaryOf(primaryMember: RollingRestartMember, replica: RollingRestartMember): boolean {
  return findLowerLimit(getRunningLimits(replica), getRunningLimits(primaryMember)) === null;
}

type Limits = Readonly<Record<string, number>>;

function getRunningLimits({ limits }: RollingRestartMember): Limits {
  return limits?.running ?? {};
}

function getConfiguredLimits({ limits }: RollingRestartMember): Limits {
  return limits?.configured ?? {};
}

/**
 * Returns the name of the first limit that is lower on the replica than on the primary, or null if there is none.
 * Unknown values are ignored.
 */
function findLowerLimit(replica: Limits, primary: Limits): string | null {
  const getLimit = (limits: Limits, name: string): number | null => limits[name] ?? null;
  return (
    HOT_STANDBY_SETTINGS.find(
      name => (getLimit(replica, name) ?? Number.POSITIVE_INFINITY) < (getLimit(primary, name) ?? 0),
    ) ?? null
  );
}

/** Returns the view that is expected after `step` has succeeded. */
export function simulateRestartStep(view: RollingRestartView, step: RestartStep): RollingRestartView {
  const primaryMember = view.members.find(({ id }) => id === view.primary);
  const restartMember = (id: MemberId): readonly RollingRestartMember[] =>
    view.members.map(member => (member.id === id ? asRestarted(withRaisedLimits(member, primaryMember)) : member));
  switch (step.kind) {
    case 'restart':
      return { ...view, members: restartMember(step.member) };
    case 'switchover': {
      const swapSyncStandbyRole = (member: RollingRestartMember): RollingRestartMember =>
        member.id === step.to
          ? { ...member, isSyncStandby: false }
          : member.id === step.from
            ? { ...member, isSyncStandby: view.acks > 0 }
            : member;
      return { ...view, primary: step.to, members: restartMember(step.from).map(swapSyncStandbyRole) };
    }
    case 'wait':
    case 'refused':
    case 'done':
      return view;
    default:
      return step satisfies never;
  }
}

function asRestarted(member: RollingRestartMember): RollingRestartMember {
  const { limits } = member;
  return {
    ...member,
    needsRestart: false,
    areCollationsUnchecked: false,
    hasOtherCollations: false,
    limits: limits && { ...limits, running: limits.configured },
  };
}

/**
 * Returns all remaining steps, assuming that each succeeds. The last step (`done`, `wait` or `refused`) gives the
 * outcome.
 */
export function planRestartSteps(view: RollingRestartView): readonly RestartStep[] {
  const steps: RestartStep[] = [];
  for (let current = view; steps.length <= 2 * view.members.length;) {
    const step = nextRestartStep(current);
    steps.push(step);
    if (step.kind !== 'restart' && step.kind !== 'switchover') break;
    current = simulateRestartStep(current, step);
  }
  return steps;
}
