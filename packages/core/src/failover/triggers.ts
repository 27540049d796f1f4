// Failure detection: decides when a member starts an election by raising the term. A wrong suspicion costs an unnecessary failover, but never safety, which the election itself guarantees.

import type { Rule, Trigger } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { alarm } from './alarms.ts';
import { couldReplaceWithLoss } from './elect.ts';
import {
  absenceMs,
  askedTerm,
  changeStore,
  couldReplace,
  flapBlocked,
  isGone,
  isLive,
  isMyTurn,
  leadingServer,
  leaseMarginMs,
  liveCandidates,
  maySync,
  reportOf,
  silenceMs,
} from './facts.ts';
import { parseStreamName } from '../cluster/index.ts';
import { unheardPrimary } from './unheard.ts';
import { hasVanished } from './vanished.ts';
import type { View } from './view.ts';
import { countedByZone } from './zones.ts';

/** Returns the decision to propose the next term, which starts an election. */
export function raiseTerm(view: View, trigger: Trigger, noticedMs: number, reason: string): Decision {
  const term = askedTerm(view.state) + 1;
  const proposal = { term, by: view.self, trigger, atMs: view.wallMs, noticedMs: Math.round(noticedMs) };
  return changeStore({ ...view.state, proposal }, reason, { term, trigger, noticedMs: proposal.noticedMs });
}

/** A failure of the primary, as detected by another member. */
interface Trouble {
  readonly trigger: Trigger;
  readonly noticedMs: number;
  /** Monotonic time from which the members may act on the failure, each in its turn. */
  readonly sinceMs: number;
  readonly reason: string;
}

/** Runs on every member except the primary. Raises the term if the primary is lost, or has failed without stepping down. Raises an alarm instead if the primary is lost and cannot be replaced. */
export function watchPrimary(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const trouble = troubleOfPrimary(view, rule, nowMs);
  if (trouble === null) return [];
  if (couldReplace(view, rule, nowMs) || (trouble.trigger === 'primary-lost' && couldReplaceWithLoss(view, rule, nowMs))) {
    if (!isMyTurn(view, trouble.sinceMs, nowMs)) return [];
    return [raiseTerm(view, trouble.trigger, trouble.noticedMs, trouble.reason)];
  }
  if (trouble.trigger !== 'primary-lost') return [];
  const inputs = { primary: rule.primary, silentMs: Math.round(trouble.noticedMs) };
  return [alarm(isGone(view, rule.primary) ? 'needs-accept-data-loss' : 'primary-away', inputs)];
}

function troubleOfPrimary(view: View, rule: Rule, nowMs: number): Trouble | null {
  const { config, local } = view;
  // With `acks` 0, only the lease stops the primary from acknowledging commits, and any report that reached the store may have renewed it.
  const silent = rule.acks === 0 ? silenceMs(view, rule.primary) : absenceMs(view, rule.primary);
  const leaseMs = config.leaseMs + (rule.acks === 0 ? leaseMarginMs(view) : 0);
  if (hasVanished(view, rule, nowMs) && couldReplace(view, rule, nowMs)) {
    const reason = `The primary ${rule.primary} has been silent for ${Math.round(silent)} ms, and no replica can connect to it.`;
    // Skip the stagger delay: the primary still counts as live, and would take the first turn.
    return { trigger: 'primary-lost', noticedMs: silent, sinceMs: Number.NEGATIVE_INFINITY, reason };
  }
  if (silent > leaseMs) {
    const veto = vetoOf(view, rule, nowMs);
    if (veto !== null) return null;
    return {
      trigger: 'primary-lost',
      noticedMs: silent,
      sinceMs: view.storeHeardAtMs - silent + leaseMs,
      reason: `The primary ${rule.primary} has been silent for ${Math.round(silent)} ms, and no replica streams from it.`,
    };
  }
  if (!isLive(view, rule.primary, nowMs)) return null;
  if (leadingServer(reportOf(view, rule.primary), rule)) return troubleOfReplicas(view, rule, nowMs);
  if (reportOf(view, rule.primary)?.server.kind === 'failing' && flapBlocked(view, nowMs)) return null;
  // The primary's own agent reacts immediately. The other members step in only if it does not.
  const sinceMs = Math.max(local.seen.leadingAtMs, local.seen.ruleAtMs, local.startedAtMs) + config.electionTimeoutMs;
  if (nowMs < sinceMs) return null;
  return {
    trigger: rule.established ? 'primary-unresponsive' : 'election-stalled',
    noticedMs: nowMs - sinceMs + config.electionTimeoutMs,
    sinceMs,
    reason: `The primary ${rule.primary} has not led term ${rule.term} for ${Math.round(nowMs - sinceMs + config.electionTimeoutMs)} ms.`,
  };
}

/** Detects a healthy primary that is partitioned from the replicas that its commits wait for. */
function troubleOfReplicas(view: View, rule: Rule, nowMs: number): Trouble | null {
  const unheard = unheardPrimary(view, rule, nowMs);
  if (unheard === null) return null;
  const { by, silentMs } = unheard;
  return {
    trigger: 'primary-unheard',
    noticedMs: silentMs,
    sinceMs: nowMs - silentMs + view.config.streamVetoMs,
    reason: `${by.join(', ')} lost the primary ${rule.primary} ${Math.round(silentMs)} ms ago but can reach each other: no replica is left to acknowledge its commits.`,
  };
}

/**
 * Returns a replica that vetoes the failover, or null. A live replica that recently received a message from this term's primary proves that PostgreSQL is running there, even if the agent is not.
 *
 * Two kinds of replica cannot veto. A replica on an older timeline may be streaming from a member that was elected but never promoted. And in a one-way partition, keepalives still arrive from a primary that receives nothing, so once the primary has been absent for `streamVetoMs`, a replica whose probes of it are lost is ignored.
 */
function vetoOf(view: View, rule: Rule, nowMs: number): string | null {
  const isLongAbsent = rule.acks > 0 && absenceMs(view, rule.primary) >= view.config.streamVetoMs;
  for (const [id, heard] of Object.entries(view.members)) {
    if (isLongAbsent && heard.report.sight?.lost.includes(rule.primary)) continue;
    const { server } = heard.report;
    if (server.kind !== 'replica' || !server.receiver?.streaming || !isLive(view, id, nowMs)) continue;
    if (parseStreamName(server.followsAs ?? '')?.term !== rule.term || server.timeline < rule.timeline) continue;
    const arrivedAtMs = heard.heardAtMs - (heard.report.restMs ?? 0);
    if (server.receiver.lastMessageAgeMs + Math.max(0, nowMs - arrivedAtMs) < view.config.streamVetoMs) return id;
  }
  return null;
}

/** The cap on the backoff for consecutive terms that are not established, as a multiple of the first timeout. */
const LONGEST_STALL = 16;

/**
 * Raises the term if the primary has failed to establish it in time, so that the next term can have a different cohort. Returns null to keep waiting.
 *
 * If no other replica could join the cohort, the timeout doubles with each consecutive term, because every new term restarts any clone that is in progress.
 */
export function establishingStalled(view: View, rule: Rule, nowMs: number): Decision | null {
  const waitedMs = nowMs - view.local.seen.ruleAtMs;
  const leastMs = 2 * view.config.electionTimeoutMs;
  if (rule.established || waitedMs < leastMs) return null;
  // Count only running replicas. A member that is still cloning or starting would not vote in time to join the next cohort.
  const able = liveCandidates(view, rule, nowMs).filter(
    id => maySync(view.state.members[id]) && reportOf(view, id)?.server.kind === 'replica',
  );
  const helpers = countedByZone(view.state, rule.primary, able).filter(id => !rule.cohort.includes(id));
  const isAlone = helpers.length === 0;
  if (isAlone && view.state.durability.whenAlone === 'block') return null;
  if (isAlone && waitedMs < leastMs * Math.min(LONGEST_STALL, 2 ** (rule.before.length - 1))) return null;
  return raiseTerm(view, 'election-stalled', waitedMs, `Term ${rule.term} was not established for ${Math.round(waitedMs)} ms.`);
}
