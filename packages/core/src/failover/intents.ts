// Carries out or refuses operator intents: switchover, forced failover and restart. An intent stays in the cluster state until it has succeeded or an agent drops it with a reason.

import type { Intent, MemberId, PrimaryServer, Rule } from '../cluster/index.ts';
import { lagBytes } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { streamingMembers } from './cohort.ts';
import { changeStore, couldReplace, decision, isFull, isLive, isMyTurn, liveCandidates, mayLead, reportOf, wishedLeader } from './facts.ts';
import { servePrimaryRestart } from './restart-order.ts';
import { raiseTerm } from './triggers.ts';
import type { View } from './view.ts';
import { countedByZone } from './zones.ts';

/** A switchover to a replica that lags by more than this is refused, because clients would have to wait for it to catch up. */
const SWITCHOVER_LAG_BYTES = 16 * 1024 * 1024;

/** Returns the decision to remove the pending intent from the state without carrying it out. */
export function dropIntent(view: View, reason: string): Decision {
  const { intent } = view.state;
  return changeStore({ ...view.state, intent: null }, reason, { intent: intent?.kind ?? null, to: wishedLeader(intent) });
}

/** Handles the pending intent, if any, on the agent of a running primary. */
export function serveIntent(view: View, rule: Rule, server: PrimaryServer, nowMs: number): readonly Decision[] {
  const { intent } = view.state;
  if (intent === null) return [];
  if (intent.fromTerm < rule.term)
    return [dropIntent(view, `The ${intent.kind} was requested in term ${intent.fromTerm}, but the current term is ${rule.term}.`)];
  switch (intent.kind) {
    case 'switchover':
      return switchover(view, rule, server, intent, nowMs);
    case 'failover':
      return failover(view, rule, intent, nowMs);
    case 'restart':
      return servePrimaryRestart(view, intent, nowMs);
    default:
      // An intent from a newer release. Leave it for a member that supports it.
      intent satisfies never;
      return [];
  }
}

type SwitchoverIntent = Extract<Intent, { kind: 'switchover' }>;

function switchover(view: View, rule: Rule, server: PrimaryServer, intent: SwitchoverIntent, nowMs: number): readonly Decision[] {
  const target = intent.to ?? bestTarget(view, rule, server, nowMs);
  const refusal = target === null ? 'no replica may take over now' : refusalOf(view, rule, server, target, nowMs);
  if (target === null || refusal !== null) return [dropIntent(view, `Switchover refused: ${refusal}. Nothing was changed.`)];
  const waitedMs = nowMs - view.local.seen.intentAtMs;
  const { drainTimeoutMs } = view.config;
  if (!view.local.routersDrained && waitedMs < drainTimeoutMs) return [];
  const reason = `Switchover to ${target}: ${view.local.routersDrained ? 'no transaction is open' : 'open transactions have run out of time'}; shut down cleanly.`;
  return [decision({ kind: 'shutdown', deadlineMs: drainTimeoutMs }, reason, { target, waitedMs: Math.round(waitedMs) })];
}

/** Returns why `target` cannot take over without a delay or data loss, or null if it can. */
function refusalOf(view: View, rule: Rule, server: PrimaryServer, target: MemberId, nowMs: number): string | null {
  const spec = view.state.members[target];
  if (spec === undefined) return `there is no member ${target}`;
  if (target === rule.primary) return `${target} is already the primary`;
  if (spec.applyDelayMs > 0) return `${target} is a delayed replica`;
  if (!mayLead(spec)) return `${target} is marked ${spec.nofailover ? 'nofailover' : 'leaving'}`;
  if (!isLive(view, target, nowMs)) return `${target} does not answer`;
  if (isFull(reportOf(view, target))) return `the disk of ${target} is full`;
  const sender = streamingMembers(server, rule).get(target);
  if (sender === undefined) return `${target} does not stream from the primary`;
  const behind = lagBytes(server.flushLsn, sender.flushLsn ?? 0n);
  if (behind > SWITCHOVER_LAG_BYTES) return `${target} is ${behind} bytes behind`;
  // A replica that is outside the cohort only because of its zone may still take over: it receives the primary's last record during the clean shutdown.
  const counts = countedByZone(view.state, rule.primary, [...rule.cohort, target]).includes(target);
  if (rule.acks > 0 && counts && !rule.cohort.includes(target)) return `${target} is not in the cohort`;
  return null;
}

function bestTarget(view: View, rule: Rule, server: PrimaryServer, nowMs: number): MemberId | null {
  const fit = Object.values(view.state.members).filter(spec => refusalOf(view, rule, server, spec.id, nowMs) === null);
  return fit.toSorted((a, b) => b.priority - a.priority || (a.id < b.id ? -1 : 1))[0]?.id ?? null;
}

/** Starts the election after the primary has shut down for a switchover. The election ensures that the winner has the primary's last record. Returns null if no switchover is pending. */
export function handOver(view: View, rule: Rule, nowMs: number): Decision | null {
  const { intent } = view.state;
  if (intent?.kind !== 'switchover' || intent.fromTerm !== rule.term) return null;
  const target = intent.to ?? liveCandidates(view, rule, nowMs)[0];
  if (target === undefined || !liveCandidates(view, rule, nowMs).includes(target))
    return dropIntent(view, `Switchover cancelled: ${target ?? 'no replica'} no longer answers.`);
  return raiseTerm(view, 'switchover', 0, `Switchover to ${target}: the primary is shut down.`);
}

/** Handles a failover that an operator requested: raises the term if an election could succeed, and otherwise drops the intent. Any agent may do this. */
export function failover(view: View, rule: Rule, intent: Intent, nowMs: number): readonly Decision[] {
  if (intent.kind !== 'failover' || intent.fromTerm !== rule.term) return [];
  if (!isMyTurn(view, view.local.seen.intentAtMs, nowMs)) return [];
  const others = liveCandidates(view, rule, nowMs).filter(id => mayLead(view.state.members[id]));
  const possible = intent.acceptDataLoss ? others.length > 0 : couldReplace(view, rule, nowMs);
  if (!possible) {
    const advice = intent.acceptDataLoss
      ? 'no other member can become the primary'
      : 'too few members answer to be sure of every commit (see --accept-data-loss)';
    return [dropIntent(view, `Failover refused: ${advice}. Nothing was changed.`)];
  }
  return [raiseTerm(view, 'operator', 0, `An operator requested a failover${intent.acceptDataLoss ? ' and accepted data loss' : ''}.`)];
}
