// The entry point of the failover logic, comparable to Patroni's HA loop. `decide` keeps no state between calls, so it finds the next step from any situation, including one left by a crash. See docs/internals/failover.md.

import type { Rule } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { alarm } from './alarms.ts';
import { bootstrap } from './bootstrap.ts';
import { takePartInElection } from './elect.ts';
import { decision, electionUnderWay, isForeign, isLive, leadingServer, selfReport } from './facts.ts';
import { follow } from './follow.ts';
import { dropIntent, failover } from './intents.ts';
import { lead } from './lead.ts';
import { obligations } from './obligations.ts';
import { release } from './release.ts';
import { serveReplicaRestart } from './restart-order.ts';
import { becomePrimary, leadWithoutRoom } from './restart.ts';
import { keepSlots } from './slots.ts';
import { restartWithMore } from './standby-needs.ts';
import { bootstrapStandby } from './standby/bootstrap.ts';
import { decideStandby } from './standby/decide.ts';
import { watchPrimary } from './triggers.ts';
import type { View } from './view.ts';

/**
 * Returns what this member should do next, as a pure function of the view and the monotonic clock.
 *
 * The agent executes the first decision that is not already in progress, observes the result, and calls `decide` again. Alarms are not executed; they stay active for as long as they are returned. Every agent decides independently, and compare-and-swap in the store resolves any races between them.
 */
export function decide(view: View, nowMs: number): readonly Decision[] {
  const report = selfReport(view);
  if (report === null) return [];
  if (isForeign(view.state, report)) return [alarm('foreign-data', { systemId: report.systemId, expected: view.state.systemId })];
  if (view.state.released !== undefined) return release(view, view.state.released);
  if (view.state.paused !== null) return paused(view);
  if (view.state.members[view.self] === undefined) return leave(view, 'It is not a member of this cluster.');
  const rule = view.state.rule;
  const isStandby = view.state.standby != null;
  if (rule === null) return view.local.busy ? [] : isStandby ? bootstrapStandby(view, nowMs) : bootstrap(view, nowMs);
  const restart = restartWithMore(view, nowMs);
  if (isStandby) return restart.length > 0 ? restart : decideStandby(view, rule, nowMs);
  const duties = obligations(view, nowMs);
  if (view.local.busy) return duties;
  if (restart.length > 0) return [...duties, ...restart];
  if (electionUnderWay(view.state)) return [...duties, ...takePartInElection(view, rule, nowMs)];
  if (duties.length > 0) return duties;
  return rule.primary === view.self ? asPrimary(view, rule, nowMs) : asReplica(view, rule, nowMs);
}

/**
 * While the cluster is paused, nothing happens automatically, and even a running election stops. That is safe at any step: members that have promised accept no WAL from the old primary, so no commit can be acknowledged that a later election would miss. Operator intents are refused, so that they do not take effect unexpectedly on resume.
 *
 * The one exception is a primary of an older term without synchronous standbys. It is fenced to prevent split brain.
 */
function paused(view: View): readonly Decision[] {
  const { rule, intent } = view.state;
  const server = selfReport(view)?.server;
  if (rule !== null && rule.primary !== view.self && server?.kind === 'primary' && server.synchronousNames === '')
    return [decision({ kind: 'fence' }, `Member ${rule.primary} leads term ${rule.term}, and this primary has no synchronous replica.`)];
  if (intent === null || view.local.busy || rule === null) return [];
  return [dropIntent(view, `The ${intent.kind} is refused: the cluster is paused.`)];
}

function asPrimary(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const report = selfReport(view)!;
  const server = leadingServer(report, rule);
  if (server === null) return [...commanded(view, rule, nowMs), ...becomePrimary(view, rule, report.server, nowMs)];
  const full = leadWithoutRoom(view, rule, nowMs);
  if (full?.action.kind === 'change-store') return [full];
  return [...lead(view, rule, server, nowMs), ...keepSlots(view, rule, nowMs), ...(full === null ? [] : [full])];
}

function asReplica(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const spec = view.state.members[view.self]!;
  if (spec.lifecycle === 'leaving' && rule.established && !rule.cohort.includes(view.self))
    return leave(view, 'It was asked to leave and no longer counts.');
  return [
    ...commanded(view, rule, nowMs),
    ...serveReplicaRestart(view, rule, nowMs),
    ...watchPrimary(view, rule, nowMs),
    ...follow(view, rule, nowMs),
    ...keepSlots(view, rule, nowMs),
  ];
}

/** Any member handles a failover that an operator requested, without waiting for the primary's agent. */
function commanded(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const { intent } = view.state;
  if (intent === null || intent.kind !== 'failover') return [];
  if (intent.fromTerm < rule.term && !isLive(view, rule.primary, nowMs)) return [];
  return failover(view, rule, intent, nowMs);
}

function leave(view: View, reason: string): readonly Decision[] {
  const kind = selfReport(view)?.server.kind;
  if (view.local.busy || kind === 'absent' || kind === 'stopped') return [];
  return [decision({ kind: 'leave' }, reason)];
}
