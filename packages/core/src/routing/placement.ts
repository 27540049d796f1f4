// Narrows the replicas among which a read is balanced. Replay waits for a long read that conflicts with it, so long
// reads are kept together, and the other replicas stay fresh. A replica can also be set aside for certain roles.

import { STRONG_CONSISTENCY } from './consistency-levels.ts';
import { isReplicaUsable } from './load-balancer.ts';
import type { ReadPlacement, ReadRoutingOptions } from './read-barrier.ts';
import { isStalling, type ReplicaState } from './replica-state.ts';
import type { RouterView } from './router-view.ts';

/** A report is worth a longer wait for its replica than a page, because it would cost the primary more. */
const REPORT_WAIT_MS = 1_000;

/** Returns the view with only those candidates that may serve the read. */
export function narrowView(
  view: RouterView,
  placement: ReadPlacement,
  preference: ReadRoutingOptions['preference'],
  nowMs: number,
): RouterView {
  const isRestricted = placement.isLong || placement.avoidedReplicaId !== null || view.policy.roleReplicas.size > 0;
  return isRestricted ? restrictCandidates(view, placement, preference, nowMs) : view;
}

/** Returns true if a read may run on the primary now, instead of on a replica. */
export function mayUsePrimary(view: RouterView, preference: ReadRoutingOptions['preference']): boolean {
  const { policy, topology, outage } = view;
  return (
    preference === 'auto' &&
    !outage.lowersDemands &&
    policy.readsOnPrimary !== 'never' &&
    policy.onStale !== 'error' &&
    topology.primary.kind === 'open'
  );
}

/** All routers choose the same ones: the last of two or three suitable replicas, or the last half of more. */
function keepReportReplicas(
  candidates: readonly ReplicaState[],
  isSuitable: (replica: ReplicaState) => boolean,
): ReplicaState[] {
  const suitable = candidates.filter(isSuitable).sort((a, b) => (a.server.id < b.server.id ? 1 : -1));
  const chosen = new Set(suitable.slice(0, Math.max(1, Math.floor(suitable.length / 2))));
  return candidates.filter(replica => chosen.has(replica));
}

function restrictCandidates(
  view: RouterView,
  { role, isLong, isExport, avoidedReplicaId }: ReadPlacement,
  preference: ReadRoutingOptions['preference'],
  nowMs: number,
): RouterView {
  const { policy } = view;
  const { roleReplicas } = policy;
  const hasFallback = mayUsePrimary(view, preference);
  // A replica whose replay is blocked still counts as working. Otherwise long reads would go on to block the next one.
  const isWorking = (replica: ReplicaState): boolean =>
    replica !== view.primary &&
    !isStalling(replica, nowMs) &&
    isReplicaUsable(replica, STRONG_CONSISTENCY, nowMs, policy.balance, 'include-ejected');

  const reservedIds = new Set(roleReplicas.values());
  const own = view.candidates.filter(replica => replica.server.id === roleReplicas.get(role) && isWorking(replica));
  const allowed = own.length > 0 ? own : view.candidates.filter(({ server }) => !reservedIds.has(server.id));
  // An export does not turn to a further replica while its own is slow, because a failover may need that one.
  const isConfined = isExport && hasFallback;
  const takesExports = (replica: ReplicaState): boolean =>
    replica !== view.primary && !replica.server.applyDelayMs && replica.server.weight > 0;
  const confined = isConfined ? keepReportReplicas(allowed, takesExports) : allowed;
  const others = confined.filter(({ server }) => server.id !== avoidedReplicaId);
  const eligible = own.length === 0 && (others.length > 0 || hasFallback) ? others : confined;
  const isReport = isLong || roleReplicas.has(role);
  const forReports = isReport && !isConfined ? keepReportReplicas(eligible, isWorking) : null;
  const candidates = forReports?.some(each => hasFallback || nowMs >= each.ejectedUntilMs) ? forReports : eligible;
  return {
    ...view,
    candidates,
    localCandidateCount: candidates.filter(replica => view.candidates.indexOf(replica) < view.localCandidateCount)
      .length,
    policy: isReport ? { ...policy, freshWaitMs: Math.max(policy.freshWaitMs, REPORT_WAIT_MS) } : policy,
  };
}
