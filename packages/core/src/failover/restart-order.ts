// Carries out a `restart` intent, which restarts the PostgreSQL server of one member. A rolling restart issues these intents one at a time.

import type { Intent, Rule } from '../cluster/index.ts';
import { parseFollowName } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { changeStore, decision, isHoldingBack, isLive, reportOf, selfReport } from './facts.ts';
import type { View } from './view.ts';

type RestartIntent = Extract<Intent, { kind: 'restart' }>;

/** How many heartbeats routers get to stop sending reads to a replica before it is restarted. */
const REPLICA_DRAIN_HEARTBEATS = 2;

/** Handles a restart intent on the primary's agent. The primary restarts after draining, as in a switchover. Intents for other members are left to their agents. */
export function servePrimaryRestart(view: View, intent: RestartIntent, nowMs: number): readonly Decision[] {
  if (intent.member !== view.self) {
    const spec = view.state.members[intent.member];
    return spec?.lifecycle === 'member' ? [] : [refuse(view, intent, `${intent.member} is no longer a member`)];
  }
  const ended = endOrder(view, intent);
  if (ended !== null) return ended;
  const waitedMs = nowMs - view.local.seen.intentAtMs;
  const { drainTimeoutMs } = view.config;
  if (!view.local.routersDrained && waitedMs < drainTimeoutMs) return [];
  const reason = `Restart of the primary: ${view.local.routersDrained ? 'no transaction is open' : 'open transactions have run out of time'}; shut down cleanly.`;
  return [decision({ kind: 'shutdown', deadlineMs: drainTimeoutMs }, reason, { waitedMs: Math.round(waitedMs) })];
}

/** Handles a restart intent for this replica. The intent is refused if commits could not be acknowledged without the replica. */
export function serveReplicaRestart(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const { intent } = view.state;
  const server = selfReport(view)?.server;
  if (intent?.kind !== 'restart' || intent.member !== view.self || intent.fromTerm !== rule.term || server?.kind !== 'replica') return [];
  const follows = parseFollowName(server.followsAs ?? '');
  const isServed = server.receiver?.streaming === true || isHoldingBack(view.state.members[view.self], server);
  const isBack = follows?.term === rule.term && isServed;
  const ended = endOrder(view, intent);
  if (ended !== null) return isBack ? ended : [];
  if (!commitsGoOn(view, rule, nowMs))
    return [refuse(view, intent, `without ${view.self} fewer than ${rule.acks} replicas could acknowledge a commit`)];
  if (nowMs - view.local.seen.intentAtMs < REPLICA_DRAIN_HEARTBEATS * view.config.heartbeatMs) return [];
  return [
    decision(
      { kind: 'shutdown', deadlineMs: view.config.drainTimeoutMs },
      'An operator requested a restart of this replica: shut down cleanly.',
    ),
  ];
}

/** Returns null while the old postmaster is still running. Otherwise returns the decision that completes the intent, or nothing if the new postmaster's start time is not known yet. */
function endOrder(view: View, intent: RestartIntent): readonly Decision[] | null {
  const startedAtMs = selfReport(view)?.startedAtMs ?? null;
  if (startedAtMs === intent.startedAtMs) return null;
  if (startedAtMs === null) return [];
  return [
    changeStore({ ...view.state, intent: null }, `PostgreSQL of ${intent.member} was restarted.`, {
      member: intent.member,
      restarted: true,
    }),
  ];
}

function refuse(view: View, { member }: RestartIntent, why: string): Decision {
  return changeStore({ ...view.state, intent: null }, `Restart of ${member} refused: ${why}. Nothing was changed.`, {
    member,
    restarted: false,
  });
}

/** Returns true if at least `acks` other cohort members are streaming, or if commits do not depend on this member. */
function commitsGoOn(view: View, rule: Rule, nowMs: number): boolean {
  if (rule.acks === 0 || !rule.cohort.includes(view.self)) return true;
  const streams = rule.cohort.filter(id => {
    const server = reportOf(view, id)?.server;
    return id !== view.self && isLive(view, id, nowMs) && server?.kind === 'replica' && server.receiver?.streaming === true;
  });
  return streams.length >= rule.acks;
}
