// The safety actions that take priority over everything else and need no agreement: promising a newly proposed term, and fencing a server that must not keep running.

import type { Rule } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { askedTerm, decision, selfReport } from './facts.ts';
import type { View } from './view.ts';

/** Returns the promise and fence actions that are due. They apply even while the agent is busy with another operation. */
export function obligations(view: View, nowMs: number): readonly Decision[] {
  const asked = askedTerm(view.state);
  const decisions: Decision[] = [];
  if (asked > view.local.promisedTerm)
    decisions.push(
      decision({ kind: 'promise', term: asked }, `Term ${asked} was proposed: promise to reject WAL from older terms.`, {
        promisedTerm: view.local.promisedTerm,
        askedTerm: asked,
      }),
    );
  const reason = fenceReason(view, nowMs);
  if (reason !== null)
    decisions.push(
      decision({ kind: 'fence' }, reason, {
        ruleTerm: view.state.rule?.term ?? null,
        promisedTerm: view.local.promisedTerm,
        askedTerm: asked,
      }),
    );
  return decisions;
}

function fenceReason(view: View, nowMs: number): string | null {
  const rule = view.state.rule;
  const server = selfReport(view)?.server;
  if (rule === null || server === undefined) return null;
  switch (server.kind) {
    case 'absent':
    case 'stopped':
    case 'replica':
      return null;
    case 'starting':
      return rule.primary === view.self ? leaseReason(view, rule, nowMs) : null;
    case 'primary':
      if (rule.primary === view.self && server.timeline !== rule.timeline)
        return `This server writes timeline ${server.timeline}, but term ${rule.term} was given timeline ${rule.timeline}.`;
      return staleReason(view, rule) ?? leaseReason(view, rule, nowMs);
    case 'unresponsive':
      if (server.was === 'replica') return silentReplicaReason(view, rule, server.forMs);
      return staleReason(view, rule) ?? leaseReason(view, rule, nowMs);
    case 'failing':
      return server.was === 'primary' ? (staleReason(view, rule) ?? leaseReason(view, rule, nowMs)) : null;
    default:
      return server satisfies never;
  }
}

/** A hung replica is killed and restarted. During an election its vote is needed, so it gets the same timeout as a primary. Otherwise it gets longer, because it may still be streaming and acknowledging, and a restart would cost more than waiting. */
function silentReplicaReason(view: View, rule: Rule, forMs: number): string | null {
  const { hangTimeoutMs, replicaTimeoutMs } = view.config;
  const patienceMs = askedTerm(view.state) > rule.term ? hangTimeoutMs : Math.max(hangTimeoutMs, replicaTimeoutMs);
  return forMs >= patienceMs ? `This replica has not answered for ${Math.round(forMs)} ms.` : null;
}

/** A running primary is fenced unless it holds the newest term. The mere proposal of a newer term is enough. */
function staleReason(view: View, rule: Rule): string | null {
  const newest = Math.max(askedTerm(view.state), view.local.promisedTerm);
  if (newest > rule.term) return `Term ${newest} was proposed: the primary of term ${rule.term} steps down.`;
  return rule.primary === view.self ? null : `Member ${rule.primary} leads term ${rule.term}: this primary belongs to an older term.`;
}

/** With `acks` 0, only the lease prevents split brain, so the primary is fenced when it expires. */
function leaseReason(view: View, rule: Rule, nowMs: number): string | null {
  return leaseHolds(view, rule, nowMs) ? null : `The lease expired, and no replica acknowledges the commits of this primary (acks 0).`;
}

/** Returns true if the primary needs no lease or its lease has not expired. A lease is needed only with `acks` 0 and when other members exist. It counts from the time at which the renewal was sent. */
export function leaseHolds(view: View, rule: Rule, nowMs: number): boolean {
  if (rule.acks > 0) return true;
  const alone = Object.keys(view.state.members).every(id => id === view.self);
  return alone || nowMs - view.local.leaseSentAtMs <= view.config.leaseMs;
}
