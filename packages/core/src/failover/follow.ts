// Keeps a replica streaming in the current term. It uses the least disruptive step that works: start the server, point it at its upstream, rewind it if its WAL has diverged, or clone it again.

import type { MemberId, PrimaryServer, ReplicaServer, Rule, ServerReport, WalPosition } from '../cluster/index.ts';
import { commonLsn, formatLsn, isAncestor, lagBytes, maxLsn, parseFollowName, streamName } from '../cluster/index.ts';
import type { Decision } from './action.ts';
import { alarm } from './alarms.ts';
import {
  changeStore,
  decision,
  isFull,
  isHoldingBack,
  isLive,
  isolatedWalEnd,
  leadingServer,
  repairDue,
  reportOf,
  selfReport,
} from './facts.ts';
import { slotName } from './slots.ts';
import { copySourceOf, type Source, sourceOf } from './upstream.ts';
import type { View } from './view.ts';

/** A replica that receives no WAL from a healthy primary for this many replica timeouts is cloned again, on the assumption that the primary has removed the WAL it needs. */
export const STARVED_TIMEOUTS = 6;

/** How often a cascading replica tries to take its initial clone from its upstream before it uses the primary. */
const UPSTREAM_COPIES = 2;

/** Returns the next steps that make this member a replica of the current term's primary. */
export function follow(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const steps = followByAnyWay(view, rule, nowMs);
  if (!isFull(selfReport(view))) return steps;
  // With a full disk a clone or rewind would fail, while the existing data can still serve reads. An initial clone is allowed, because an earlier attempt may be what fills the disk, and the next attempt removes it.
  const hasData = selfReport(view)?.server.kind !== 'absent';
  return [alarm('replica-disk-full'), ...steps.filter(({ action: { kind } }) => !hasData || (kind !== 'clone' && kind !== 'rejoin'))];
}

function followByAnyWay(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const server = selfReport(view)?.server;
  const leaderReport = reportOf(view, rule.primary);
  const leader = isLive(view, rule.primary, nowMs) ? leadingServer(leaderReport, rule) : null;
  if (server === undefined) return [];
  if (view.local.isDamaged && server.kind !== 'absent') return replaceDamaged(view, rule, leader, nowMs);
  switch (server.kind) {
    case 'absent':
      return leader === null || !repairDue(view, nowMs) ? repairAlarm(view) : [firstCopy(view, rule, nowMs), ...repairAlarm(view)];
    case 'stopped':
      return startReplica(view, rule, leader, nowMs);
    case 'replica':
      return followAsReplica(view, rule, server, leader, nowMs);
    case 'failing':
      return server.was === 'replica' ? [alarm('replica-failing')] : [];
    case 'starting':
      return followWhileClosed(rule, server);
    case 'unresponsive':
    case 'primary':
      return [];
    default:
      return server satisfies never;
  }
}

/** Returns true if another member is being cloned or rewound. Members are rebuilt one at a time, because each rebuild loads the primary and commits depend on the remaining replicas. Only initial clones run in parallel. */
function isAnotherCopied(view: View, nowMs: number): boolean {
  const kindOf = (id: string): string | undefined => reportOf(view, id)?.operation?.kind;
  return Object.keys(view.state.members).some(
    id => id !== view.self && isLive(view, id, nowMs) && (kindOf(id) === 'cloning' || kindOf(id) === 'rewinding'),
  );
}

function replaceDamaged(view: View, rule: Rule, leader: PrimaryServer | null, nowMs: number): readonly Decision[] {
  if (leader === null || isAnotherCopied(view, nowMs) || !repairDue(view, nowMs)) return repairAlarm(view);
  return [clone(view, rule.primary, 'Its own data is damaged.'), ...repairAlarm(view)];
}

/** Starts the server without an upstream. Only a running server can report where its WAL ends, which determines whether it can follow without a rewind. */
function startReplica(view: View, rule: Rule, leader: PrimaryServer | null, nowMs: number): readonly Decision[] {
  const { attempts, fault } = view.local.repair;
  if (!repairDue(view, nowMs)) return repairAlarm(view);
  // While the new term is being established, a member outside the cohort delays its start so as not to slow that down.
  const isOpening = !rule.established && nowMs - view.local.seen.ruleAtMs < view.config.electionTimeoutMs / 2;
  if (isOpening && !rule.cohort.includes(view.self)) return [];
  if (attempts >= 3 && leader !== null && fault === 'unknown' && !isAnotherCopied(view, nowMs))
    return [clone(view, rule.primary, `It failed to start ${attempts} times.`), ...repairAlarm(view)];
  const alarms =
    leader === null && attempts >= view.config.repairAttempts ? [alarm('replica-cannot-start', { attempts })] : repairAlarm(view);
  return [decision({ kind: 'start-isolated' }, 'Start as a replica to see where its WAL ends.', { attempts }), ...alarms];
}

/** A replica that accepts no connections cannot confirm a change of its upstream, so it is restarted instead. */
function followWhileClosed(rule: Rule, { closed }: Extract<ServerReport, { kind: 'starting' }>): readonly Decision[] {
  if (!closed || (closed.followsAs !== null && parseFollowName(closed.followsAs)?.term === rule.term)) return [];
  return [
    decision(
      { kind: 'fence' },
      `It follows ${closed.followsAs ?? 'nobody'} and accepts no connections, but the current term is ${rule.term}.`,
    ),
  ];
}

function followAsReplica(view: View, rule: Rule, server: ReplicaServer, leader: PrimaryServer | null, nowMs: number): readonly Decision[] {
  if (server.followsAs !== null && parseFollowName(server.followsAs)?.term !== rule.term)
    return [decision({ kind: 'isolate' }, `It streams as ${server.followsAs}, but the current term is ${rule.term}.`)];
  if (leader === null) return server.receiver?.streaming ? [] : followElected(view, rule, server, nowMs);
  const source = sourceOf(view, rule, server, nowMs);
  if (source.kind === 'member' && server.followsAs !== null && server.followsAs !== source.applicationName)
    return [decision({ kind: 'isolate' }, `It streams as ${server.followsAs}, but should now follow ${source.id}.`)];
  if (server.receiver?.streaming) return [];
  const leaderEnd = endOfLeader(leader, server);
  const end = server.walEnd;
  const isAsked = server.followsAs !== null;
  if (isHoldingBack(view.state.members[view.self], server)) {
    // Divergence only shows once the delayed replica has replayed its local WAL. No commit depends on it, so it can be repaired then like any other replica.
    return isAsked ? [] : followSource(view, rule, source, end, 'once the local WAL has been replayed');
  }
  if (end === null) return [];
  if (!isAncestor(end, leaderEnd)) return rejoin(view, rule, end, leaderEnd, nowMs);
  return isAsked ? starved(view, rule, nowMs) : followSource(view, rule, source, end, 'this server has not diverged from it');
}

function followSource(view: View, rule: Rule, source: Source, end: WalPosition | null, why: string): readonly Decision[] {
  if (source.kind === 'not-yet') return [];
  const what = source.id === rule.primary ? 'the primary' : 'its upstream';
  return followMember(view, rule, source, end, `Follow ${source.id}, ${what} in term ${rule.term}: ${why}.`);
}

/**
 * Connects a cohort member to the elected member before that one is promoted. Connecting takes about as long as the promotion, and the stream continues across it.
 *
 * This is skipped if the elected member has received an incomplete record. Its new timeline would start before that fragment, and a replica that had flushed the fragment would appear to acknowledge the WAL that replaces it (a walsender keeps the reported positions across a timeline switch; see StartReplication in walsender.c).
 */
function followElected(view: View, rule: Rule, server: ReplicaServer, nowMs: number): readonly Decision[] {
  if (rule.established || !rule.cohort.includes(view.self) || server.followsAs !== null || !isLive(view, rule.primary, nowMs)) return [];
  const elected = reportOf(view, rule.primary);
  if (elected?.server.kind !== 'replica' || elected.promisedTerm !== rule.term) return [];
  const { receiveLsn, replayLsn } = elected.server;
  const electedEnd = isolatedWalEnd(elected.server);
  const end = isolatedWalEnd(server);
  if (electedEnd === null || end === null || !isAncestor(end, electedEnd)) return [];
  if (replayLsn === null || (receiveLsn !== null && receiveLsn > replayLsn)) return [];
  const source = { id: rule.primary, applicationName: streamName(view.self, rule.term) };
  const reason = `Follow ${rule.primary}, elected for term ${rule.term}, to be connected by the time it is promoted.`;
  return followMember(view, rule, source, end, reason);
}

/** Returns the decision to stream from the given member, or nothing if that member is not in the cluster state. */
export function followMember(
  view: View,
  rule: Rule,
  { id, applicationName }: Pick<Extract<Source, { kind: 'member' }>, 'id' | 'applicationName'>,
  end: WalPosition | null,
  reason: string,
): readonly Decision[] {
  const spec = view.state.members[id];
  if (spec === undefined) return [];
  const action = { kind: 'follow', from: id, host: spec.host, port: spec.port, applicationName, slot: slotName(view.self) } as const;
  return [decision(action, reason, { from: id, term: rule.term, walEnd: end && formatLsn(end.lsn), timeline: end?.timeline ?? null })];
}

/** The replica may have streamed WAL since the primary's last report. Only the primary writes its timeline, so it has at least as much of it as the replica. */
function endOfLeader(leader: PrimaryServer, server: ReplicaServer): WalPosition {
  const lsn = server.walEnd?.timeline === leader.timeline ? maxLsn(leader.flushLsn, server.walEnd.lsn) : leader.flushLsn;
  return { timeline: leader.timeline, lsn, history: leader.history };
}

/** Rewinds or clones a replica whose WAL has diverged. WAL after the fork point was never part of this term, and the caller has just verified that the term's primary has the data. */
function rejoin(view: View, rule: Rule, end: WalPosition, leaderEnd: WalPosition, nowMs: number): readonly Decision[] {
  const fromLsn = commonLsn(end, leaderEnd);
  const divergedBytes = lagBytes(end.lsn, fromLsn);
  const reported = reportLoss(view, end, fromLsn);
  if (reported !== null) return [reported];
  if (isAnotherCopied(view, nowMs) || !repairDue(view, nowMs)) return repairAlarm(view);
  const spec = view.state.members[rule.primary];
  if (spec === undefined) return [];
  const action = { kind: 'rejoin', primary: rule.primary, host: spec.host, port: spec.port, fromLsn, toLsn: end.lsn } as const;
  const reason = `Its WAL went ${divergedBytes} bytes past ${formatLsn(fromLsn)}, where the history of term ${rule.term} forked off: save that WAL, then rewind or clone.`;
  return [
    decision(action, reason, {
      divergedBytes,
      fromLsn: formatLsn(fromLsn),
      walEnd: formatLsn(end.lsn),
      attempts: view.local.repair.attempts,
    }),
    ...repairAlarm(view),
  ];
}

/** An asynchronous failover can only estimate its data loss. The diverged WAL gives the exact amount, so update the term's record if that is higher. */
function reportLoss(view: View, end: WalPosition, fromLsn: bigint): Decision | null {
  if (view.state.durability.mode !== 'async') return null;
  const next = view.state.history.find(record => record.timeline > end.timeline);
  const lost = lagBytes(end.lsn, fromLsn);
  if (next === undefined || next.lostBytes >= lost) return null;
  const history = view.state.history.map(record => (record === next ? { ...record, lostBytes: lost } : record));
  return changeStore(
    { ...view.state, history },
    `The failover to term ${next.term} lost ${lost} bytes of WAL that only ${view.self} held.`,
    {
      term: next.term,
      lostBytes: lost,
      estimatedBytes: next.lostBytes,
    },
  );
}

/** Returns the monotonic time since which a replica has been waiting for WAL. The time before it had this upstream, or before there was a primary, does not count. Otherwise a long outage of either would trigger a clone before the replica had a chance to connect. */
export function starvedSinceMs({ local, self }: View): number {
  const { seen, startedAtMs, streamedAtMs, cascade } = local;
  return Math.max(streamedAtMs[self] ?? 0, seen.ruleAtMs, seen.leadingSinceMs ?? 0, startedAtMs, cascade.sinceMs);
}

/** Clones the replica again if it has received nothing from a healthy primary for a long time. */
function starved(view: View, rule: Rule, nowMs: number): readonly Decision[] {
  const sinceMs = starvedSinceMs(view);
  const isPatient = nowMs - sinceMs < STARVED_TIMEOUTS * view.config.replicaTimeoutMs;
  if (isPatient || isAnotherCopied(view, nowMs) || !repairDue(view, nowMs)) return repairAlarm(view);
  return [
    clone(
      view,
      rule.primary,
      `Nothing was streamed for ${Math.round(nowMs - sinceMs)} ms: the primary no longer has the WAL that it needs.`,
    ),
    ...repairAlarm(view),
  ];
}

/** A cascading replica clones its upstream, to spare the primary and the network link to it. If that fails repeatedly, it clones the primary. */
function firstCopy(view: View, rule: Rule, nowMs: number): Decision {
  const upstream = view.local.repair.attempts < UPSTREAM_COPIES ? copySourceOf(view, rule, nowMs) : null;
  return clone(view, upstream ?? rule.primary, 'It has no data yet.');
}

/** Returns the decision to clone member `from`. `why` is appended to the logged reason. */
export function clone(view: View, from: MemberId, why: string): Decision {
  const spec = view.state.members[from];
  const { attempts } = view.local.repair;
  const leader = view.state.rule === null ? undefined : reportOf(view, view.state.rule.primary)?.server;
  const forked =
    leader?.kind === 'primary' && leader.timeline > 1 ? { lineage: { timeline: leader.timeline, history: leader.history } } : {};
  return decision({ kind: 'clone', from, host: spec?.host ?? '', port: spec?.port ?? 0, ...forked }, `Clone from ${from}. ${why}`, {
    attempts,
  });
}

/** Returns the `repair-failed` alarm once `repairAttempts` attempts have failed, and nothing before that. */
export function repairAlarm(view: View): readonly Decision[] {
  const { attempts } = view.local.repair;
  return attempts >= view.config.repairAttempts ? [alarm('repair-failed', { attempts })] : [];
}
