// Carries out an operator's request to restart the PostgreSQL server of one member. A rolling restart issues these
// requests one at a time.
//
// In the cluster state, `intent` holds the request, and `rule` holds the current term (election epoch) and its cohort
// (the synchronous standbys).

import { type PendingOperatorRequest, parseAnyApplicationName, type QuorumRule } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  createStateChangeDecision,
  getLocalMemberReport,
  getMemberReport,
  isDelayingReplay,
  isMemberLive,
} from '../model/view-queries.ts';

type PendingRestart = Extract<PendingOperatorRequest, { kind: 'restart' }>;

/** Routers get this many heartbeat intervals to stop sending reads to a replica before it is restarted. */
const REPLICA_DRAIN_HEARTBEATS = 2;

/**
 * Handles a restart request on the primary's agent. The primary shuts down once its open transactions have ended or
 * timed out, as in a switchover. A request for another member is left to that member's agent, or refused if that member
 * is leaving or gone.
 */
export function decideRestartOnPrimary(
  view: AgentView,
  intent: PendingRestart,
  nowMs: number,
): readonly AgentDecision[] {
  if (intent.member !== view.self) {
    const spec = view.state.members[intent.member];
    return spec?.lifecycle === 'member'
      ? []
      : [createRefusalDecision(view, intent, `${intent.member} is no longer a member`)];
  }
  const completion = decideRestartCompletion(view, intent);
  if (completion !== null) return completion;
  const waitedMs = nowMs - view.local.observed.intentAtMs;
  const { drainTimeoutMs } = view.config;
  if (!view.local.routersDrained && waitedMs < drainTimeoutMs) return [];
  const reason = `Restart of the primary: ${view.local.routersDrained ? 'no transaction is open' : 'open transactions have run out of time'}; shut down cleanly.`;
  return [createDecision({ kind: 'shutdown', timeoutMs: drainTimeoutMs }, reason, { waitedMs: Math.round(waitedMs) })];
}

/**
 * Handles a restart request for this replica. The request is refused if commits could not be acknowledged without the
 * replica.
 */
export function decideRestartOnReplica(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const { intent } = view.state;
  const server = getLocalMemberReport(view)?.server;
  if (
    intent?.kind !== 'restart' ||
    intent.member !== view.self ||
    intent.fromTerm !== rule.term ||
    server?.kind !== 'replica'
  )
    return [];
  const parsedApplicationName = parseAnyApplicationName(server.followsAs ?? '');
  const isReplicating = server.receiver?.streaming === true || isDelayingReplay(view.state.members[view.self], server);
  const hasRejoined = parsedApplicationName?.term === rule.term && isReplicating;
  const completion = decideRestartCompletion(view, intent);
  if (completion !== null) return hasRejoined ? completion : [];
  // The wait comes first, because the request can arrive before the report of the replica that was restarted last.
  if (nowMs - view.local.observed.intentAtMs < REPLICA_DRAIN_HEARTBEATS * view.config.heartbeatMs) return [];
  if (!canCommitWithoutSelf(view, rule, nowMs))
    return [
      createRefusalDecision(
        view,
        intent,
        `without ${view.self} fewer than ${rule.acks} replicas could acknowledge a commit`,
      ),
    ];
  return [
    createDecision(
      { kind: 'shutdown', timeoutMs: view.config.drainTimeoutMs },
      'An operator requested a restart of this replica: shut down cleanly.',
    ),
  ];
}

/**
 * Returns null if the postmaster's start time is still the one recorded in the request, so no restart has happened.
 * Returns an empty list if the start time is unknown. Otherwise returns the decision that clears the request.
 */
function decideRestartCompletion(view: AgentView, intent: PendingRestart): readonly AgentDecision[] | null {
  const startedAtMs = getLocalMemberReport(view)?.startedAtMs ?? null;
  if (startedAtMs === intent.startedAtMs) return null;
  if (startedAtMs === null) return [];
  return [
    createStateChangeDecision({ ...view.state, intent: null }, `PostgreSQL of ${intent.member} was restarted.`, {
      member: intent.member,
      restarted: true,
    }),
  ];
}

function createRefusalDecision(view: AgentView, { member }: PendingRestart, reason: string): AgentDecision {
  return createStateChangeDecision(
    { ...view.state, intent: null },
    `Restart of ${member} refused: ${reason}. Nothing was changed.`,
    {
      member,
      restarted: false,
    },
  );
}

/**
 * Returns true if commits do not depend on this member, or if at least `rule.acks` other cohort members are streaming
 * and can acknowledge them.
 */
function canCommitWithoutSelf(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  if (rule.acks === 0 || !rule.cohort.includes(view.self)) return true;
  const streamingOthers = rule.cohort.filter(id => {
    const server = getMemberReport(view, id)?.server;
    return (
      id !== view.self &&
      isMemberLive(view, id, nowMs) &&
      server?.kind === 'replica' &&
      server.receiver?.streaming === true
    );
  });
  return streamingOthers.length >= rule.acks;
}
