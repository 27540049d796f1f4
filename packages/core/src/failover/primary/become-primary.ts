// Handles the case in which this member has been elected, but its server is not working as the primary. The server is promoted or restarted, or the member starts a new election so that a replica can take over. The result of the last election is the `rule` in the cluster state: its term (election number), its primary, and the timeline that the primary must write.

import type { ReplicationRule, ServerReport } from '../../cluster/index.ts';
import { isLeaseValid } from '../election/fencing.ts';
import { raiseTerm } from '../election/triggers.ts';
import type { Decision } from '../model/action.ts';
import { type AlarmCode, raiseAlarm } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  canReplacePrimary,
  createDecision,
  getIsolatedWalEnd,
  getOwnReport,
  isDiskFull,
  isInFailoverCooldown,
  isRepairDue,
} from '../model/view-queries.ts';
import { handOverAfterShutdown } from '../operations/intents.ts';
import { formatSynchronousNames } from '../replication/synchronous-names.ts';

/**
 * A hung primary that no replica can replace is restarted only after this many hang timeouts, because a restart runs
 * crash recovery and disconnects every client.
 */
const LAST_RESORT_HANG_TIMEOUTS = 10;

/**
 * Returns the next step when this member is the rule's primary but its server is not yet, or no longer, running as the
 * primary.
 */
export function becomePrimary(
  view: AgentView,
  rule: ReplicationRule,
  server: ServerReport,
  nowMs: number,
): readonly Decision[] {
  switch (server.kind) {
    case 'replica':
      return promoteReplica(view, rule, server, nowMs);
    case 'stopped':
      return handleStoppedPrimary(view, rule, server, nowMs);
    case 'starting': {
      if (server.closed)
        return [
          createDecision(
            { kind: 'fence' },
            `This member leads term ${rule.term}: it accepts no connections, so restart it to stop streaming.`,
          ),
        ];
      const shouldGiveUpTerm = server.sinceMs >= view.config.electionTimeoutMs && canReplacePrimary(view, rule, nowMs);
      return shouldGiveUpTerm
        ? [
            raiseTerm(
              view,
              'primary-exited',
              server.sinceMs,
              'The primary is still recovering, and a replica can take over.',
            ),
          ]
        : [];
    }
    case 'absent':
      return replacePrimaryOrAlarm(
        view,
        rule,
        nowMs,
        0,
        'The data directory of the primary is gone.',
        'primary-data-missing',
      );
    case 'unresponsive':
      return handleHungPrimary(view, rule, server.forMs, nowMs);
    case 'failing':
      return handleFailingDisk(view, rule, server, nowMs);
    case 'primary':
      return [];
    default:
      return server satisfies never;
  }
}

function promoteReplica(
  view: AgentView,
  rule: ReplicationRule,
  server: Extract<ServerReport, { kind: 'replica' }>,
  nowMs: number,
): readonly Decision[] {
  if (server.followsAs !== null || server.receiver !== null)
    return [createDecision({ kind: 'isolate' }, `This member leads term ${rule.term}: stop streaming.`)];
  const end = getIsolatedWalEnd(server);
  if (end === null || !isLeaseValid(view, rule, nowMs)) return [];
  // This server has already been on the rule's timeline. Promoting it onto that timeline again would create two histories with the same number, so start an election, which allocates a new one.
  if (end.timeline >= rule.timeline)
    return [
      raiseTerm(
        view,
        'primary-exited',
        0,
        `Timeline ${rule.timeline} has been used before; writes can only resume in a new term.`,
      ),
    ];
  return [
    createDecision(
      {
        kind: 'promote',
        term: rule.term,
        timeline: rule.timeline,
        synchronousNames: formatSynchronousNames(rule, rule.term),
      },
      `Elected for term ${rule.term}.`,
      { term: rule.term, timeline: rule.timeline, walEnd: end.lsn.toString(), acks: rule.acks },
    ),
  ];
}

function handleStoppedPrimary(
  view: AgentView,
  rule: ReplicationRule,
  server: Extract<ServerReport, { kind: 'stopped' }>,
  nowMs: number,
): readonly Decision[] {
  if (server.timeline !== rule.timeline)
    return isRepairDue(view, nowMs)
      ? [createDecision({ kind: 'start-isolated' }, `Start as a standby to be promoted for term ${rule.term}.`)]
      : [];
  const handedOver = server.crashed ? null : handOverAfterShutdown(view, rule, nowMs);
  if (handedOver !== null) return [handedOver];
  const { attempts } = view.local.repair;
  if ((server.crashed || attempts >= 2) && canReplacePrimary(view, rule, nowMs))
    return [
      raiseTerm(
        view,
        'primary-exited',
        0,
        `PostgreSQL on the primary ${server.crashed ? 'has exited' : 'does not start'}, and a replica can take over.`,
      ),
    ];
  // A server that fails to start on a full disk will start once there is space, so do not raise the alarm that suggests
  // accepting data loss.
  const alarms = isDiskFull(getOwnReport(view))
    ? [raiseAlarm('primary-disk-full')]
    : attempts >= view.config.repairAttempts
      ? [raiseAlarm('primary-cannot-start', { attempts })]
      : [];
  if (!isLeaseValid(view, rule, nowMs) || !isRepairDue(view, nowMs) || view.local.promisedTerm !== rule.term)
    return alarms;
  const names = formatSynchronousNames(rule, rule.term);
  const start = createDecision(
    { kind: 'start-primary', term: rule.term, synchronousNames: names },
    `Start the primary of term ${rule.term} again: there is no other primary.`,
    { term: rule.term, crashed: server.crashed, attempts },
  );
  return [start, ...alarms];
}

function handleHungPrimary(view: AgentView, rule: ReplicationRule, forMs: number, nowMs: number): readonly Decision[] {
  if (forMs < view.config.hangTimeoutMs) return [];
  const reason = `PostgreSQL on the primary has not answered for ${Math.round(forMs)} ms.`;
  if (canReplacePrimary(view, rule, nowMs)) return [raiseTerm(view, 'primary-unresponsive', forMs, reason)];
  return forMs >= LAST_RESORT_HANG_TIMEOUTS * view.config.hangTimeoutMs
    ? [createDecision({ kind: 'fence' }, `${reason} No replica can take over: restart it.`)]
    : [];
}

function handleFailingDisk(
  view: AgentView,
  rule: ReplicationRule,
  server: Extract<ServerReport, { kind: 'failing' }>,
  nowMs: number,
): readonly Decision[] {
  if (server.forMs < view.config.hangTimeoutMs) return [];
  if (isInFailoverCooldown(view, nowMs)) return [raiseAlarm('primary-failing', { blockedByEarlierFailover: true })];
  const reason = `The primary's disk has not completed an fsync for ${Math.round(server.forMs)} ms.`;
  return replacePrimaryOrAlarm(view, rule, nowMs, server.forMs, reason, 'primary-failing');
}

/**
 * Handles a full disk on the primary by starting an election if a replica has free space. Otherwise the primary stays
 * and an alarm is raised: reads still work, and writers get PostgreSQL's own error. Returns null if the disk is not
 * full, or has been full only briefly.
 */
export function handlePrimaryDiskFull(view: AgentView, rule: ReplicationRule, nowMs: number): Decision | null {
  const forMs = getOwnReport(view)?.diskFullForMs;
  if (forMs === undefined) return null;
  if (isInFailoverCooldown(view, nowMs)) return raiseAlarm('primary-disk-full', { blockedByEarlierFailover: true });
  if (!canReplacePrimary(view, rule, nowMs)) return raiseAlarm('primary-disk-full');
  const { hangTimeoutMs } = view.config;
  if (forMs < hangTimeoutMs) return null;
  // If the members share a disk, it fills up and gets free space again for all of them at about the same time, and a failover would not help. Do not fail over if all other members also had a full disk a moment ago.
  const wereOthersRecentlyFull = Object.keys(view.state.members).every(
    id => id === view.self || nowMs - (view.local.diskFullAtMs?.[id] ?? Number.NEGATIVE_INFINITY) < 2 * hangTimeoutMs,
  );
  if (wereOthersRecentlyFull) return raiseAlarm('primary-disk-full');
  return raiseTerm(
    view,
    'primary-failing',
    forMs,
    `The primary's disk has been full for ${Math.round(forMs)} ms, and a replica has free space.`,
  );
}

function replacePrimaryOrAlarm(
  view: AgentView,
  rule: ReplicationRule,
  nowMs: number,
  noticedMs: number,
  reason: string,
  code: AlarmCode,
): readonly Decision[] {
  return canReplacePrimary(view, rule, nowMs)
    ? [raiseTerm(view, 'primary-failing', noticedMs, reason)]
    : [raiseAlarm(code)];
}
