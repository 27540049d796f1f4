// Decides what this member does when it has been elected but its server is not working as the primary: promote the
// server, restart it, or start a new election so that a replica can take over.
//
// `rule` is the result of the last election, as stored in the cluster state. It holds the term, the elected primary,
// and the timeline on which that primary must write.

import { formatMeasuredDuration } from '../../cluster/duration.ts';
import {
  type FaultDuration,
  formatLsn,
  getElapsedMs,
  type QuorumRule,
  type ServerReport,
} from '../../cluster/index.ts';
import { canReplacePrimaryWithDataLoss } from '../election/election.ts';
import { isPrimaryLeaseValid } from '../election/fencing.ts';
import { decideToStartElection } from '../election/triggers.ts';
import { mayOldPrimaryServeReads } from '../election/view-expiry.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentAlarmCode } from '../model/conditions/agent-alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  canReplacePrimary,
  createDecision,
  createStateChangeDecision,
  describeUnresponsiveness,
  getLocalMemberReport,
  getWalEndIfNoUpstream,
  hasRepairBackoffElapsed,
  isDiskFailoverDelayed,
  isDiskFull,
  isInFailoverCooldown,
  predatesRestore,
  withElectionBackoff,
} from '../model/view-queries.ts';
import { startSwitchoverElection } from '../operations/operator-requests.ts';
import { planSlotTakeover } from '../replication/logical-slots.ts';
import { formatSynchronousStandbyNames } from '../replication/synchronous-names.ts';

/**
 * If no replica can replace a hung primary, the primary is restarted after `hangTimeoutMs` multiplied by this number.
 * The wait is long because a restart runs crash recovery and disconnects every client.
 */
const LAST_RESORT_HANG_TIMEOUT_MULTIPLIER = 10;

/**
 * Returns the next step when this member is the rule's primary but its server is not yet, or no longer, running as the
 * primary.
 */
export function decideForElectedPrimary(
  view: AgentView,
  rule: QuorumRule,
  server: ServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  switch (server.kind) {
    case 'replica':
      return promoteReplica(view, rule, server, nowMs);
    case 'stopped':
      return handleStoppedPrimary(view, rule, server, nowMs);
    case 'starting':
      // If the start makes no progress, the replicas start an election.
      return server.closed
        ? [createDecision({ kind: 'fence' }, 'It is to be promoted, but accepts no connections, so it is restarted.')]
        : [];
    case 'absent':
      return decideElectionOrAlarm(
        view,
        rule,
        nowMs,
        0,
        `the data directory of the primary ${view.self} was gone`,
        'primary-data-missing',
      );
    case 'unresponsive':
      return handleHungPrimary(view, rule, server, nowMs);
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
  rule: QuorumRule,
  server: Extract<ServerReport, { kind: 'replica' }>,
  nowMs: number,
): readonly AgentDecision[] {
  if (server.followsAs !== null || server.receiver !== null)
    return [createDecision({ kind: 'isolate' }, 'It is about to be promoted: stop streaming.')];
  const walEnd = getWalEndIfNoUpstream(server);
  if (walEnd === null || predatesRestore(view.state, walEnd.timeline) || !isPrimaryLeaseValid(view, rule, nowMs))
    return [];
  // This server has already been on the rule's timeline. Promoting it onto that timeline again would create two
  // histories with the same number, so start an election, which allocates a new timeline.
  if (walEnd.timeline >= rule.timeline)
    return [
      decideToStartElection(
        view,
        'primary-exited',
        0,
        `the primary ${view.self} came back as a standby, and needed a promotion onto a new timeline`,
      ),
    ];
  const takeover = planSlotTakeover(view, walEnd);
  if (takeover.kind === 'restart') return [takeover.decision];
  return [
    createDecision(
      {
        kind: 'promote',
        term: rule.term,
        timeline: rule.timeline,
        synchronousNames: formatSynchronousStandbyNames(rule, rule.term),
        ...takeover.adjustments,
      },
      `${view.self} was promoted to primary, on timeline ${rule.timeline}.`,
      { term: rule.term, timeline: rule.timeline, walEnd: walEnd.lsn.toString(), acks: rule.acks },
    ),
  ];
}

function handleStoppedPrimary(
  view: AgentView,
  rule: QuorumRule,
  server: Extract<ServerReport, { kind: 'stopped' }>,
  nowMs: number,
): readonly AgentDecision[] {
  const isPromoted = server.timeline === rule.timeline;
  const switchoverDecision =
    isPromoted && !server.crashed ? startSwitchoverElection(withSlotHandover(view, server), rule, server, nowMs) : null;
  if (switchoverDecision !== null) return [switchoverDecision];
  const { attempts } = view.local.repair;
  if ((server.crashed || attempts >= 2) && canReplacePrimary(view, rule, nowMs))
    return [
      decideToStartElection(
        view,
        'primary-exited',
        0,
        `PostgreSQL on the primary ${view.self} ${attempts >= 2 ? 'failed to start' : 'crashed or was killed'}`,
      ),
    ];
  if (getLocalMemberReport(view)?.diskFailure !== undefined)
    return handleFailingDisk(view, rule, { forMs: nowMs - view.local.observed.primaryActiveAtMs }, nowMs);
  // A server that fails to start on a full disk will start once there is space, so do not raise the alarm that suggests
  // accepting data loss.
  const alarms = isDiskFull(getLocalMemberReport(view))
    ? [createAlarmDecision('primary-disk-full')]
    : attempts >= view.config.repairAttempts
      ? [createAlarmDecision('primary-cannot-start', { attempts })]
      : [];
  if (!hasRepairBackoffElapsed(view, nowMs)) return alarms;
  if (!isPromoted)
    return [createDecision({ kind: 'start-isolated' }, 'Start as a standby, to be promoted.'), ...alarms];
  if (!isPrimaryLeaseValid(view, rule, nowMs) || view.local.promisedTerm !== rule.term) return alarms;
  if (mayOldPrimaryServeReads(view, nowMs)) return alarms;
  const announcement = server.crashed ? announceCrashRestart(view, server) : null;
  if (announcement !== null) return [announcement, ...alarms];
  const standbyNames = formatSynchronousStandbyNames(rule, rule.term);
  const startDecision = createDecision(
    { kind: 'start-primary', term: rule.term, synchronousNames: standbyNames },
    'Start as the primary again: there is no other primary.',
    { term: rule.term, crashed: server.crashed, attempts },
  );
  return [startDecision, ...alarms];
}

/**
 * Returns the decision to store the coming restart of a crashed primary, or null if the restart may begin. The server
 * will assign the IDs of lost transactions again. If it is then replaced before its agent has reported anything, only
 * this record keeps a router from taking another transaction's commit for a lost one.
 */
function announceCrashRestart(
  { state, self }: AgentView,
  { timeline, checkpointLsn }: Extract<ServerReport, { kind: 'stopped' }>,
): AgentDecision | null {
  const crashRestart = { timeline, checkpointLsn: formatLsn(checkpointLsn) };
  const isStored =
    state.crashRestart?.timeline === timeline && state.crashRestart.checkpointLsn === crashRestart.checkpointLsn;
  if (isStored || Object.keys(state.members).every(id => id === self)) return null;
  return createStateChangeDecision({ ...state, crashRestart }, 'The crashed primary is about to be restarted.');
}

/** Adds the stopped primary's logical slots to the view's state, so that the proposal of the next term stores them. */
function withSlotHandover(
  view: AgentView,
  { logicalSlotFiles, timeline, checkpointLsn }: Extract<ServerReport, { kind: 'stopped' }>,
): AgentView {
  const slotHandover = logicalSlotFiles && {
    ...logicalSlotFiles,
    from: view.self,
    timeline,
    checkpointLsn: formatLsn(checkpointLsn),
  };
  return slotHandover ? { ...view, state: { ...view.state, slotHandover } } : view;
}

function handleHungPrimary(
  view: AgentView,
  rule: QuorumRule,
  hang: Extract<ServerReport, { kind: 'unresponsive' }>,
  nowMs: number,
): readonly AgentDecision[] {
  if (hang.forMs < withElectionBackoff(rule, view.config.hangTimeoutMs)) return [];
  const cause = `PostgreSQL on the primary ${view.self} ${describeUnresponsiveness(hang, 'hung')}`;
  if (canReplacePrimary(view, rule, nowMs))
    return [decideToStartElection(view, 'primary-unresponsive', getElapsedMs(hang), cause)];
  // This server still runs, so it can shut down cleanly, which keeps the rows of unlogged tables.
  if (hang.refusal)
    return hang.refusal.isSinceStart
      ? []
      : [createDecision({ kind: 'shutdown', timeoutMs: view.config.drainTimeoutMs }, `${cause}, so it is restarted.`)];
  return hang.forMs >= LAST_RESORT_HANG_TIMEOUT_MULTIPLIER * view.config.hangTimeoutMs
    ? [createDecision({ kind: 'fence' }, `${cause}. No replica can take over, so it is restarted.`)]
    : [];
}

function handleFailingDisk(
  view: AgentView,
  rule: QuorumRule,
  server: FaultDuration,
  nowMs: number,
): readonly AgentDecision[] {
  if (server.forMs < view.config.hangTimeoutMs) return [];
  if (isDiskFailoverDelayed(view, server.forMs, nowMs))
    return [createAlarmDecision('primary-failing', { blockedByEarlierFailover: true })];
  const elapsedMs = getElapsedMs(server);
  const cause = `the disk of the primary ${view.self} completed no fsync for ${formatMeasuredDuration(elapsedMs)}`;
  if (canReplacePrimaryWithDataLoss(view, rule, nowMs))
    return [decideToStartElection(view, 'primary-failing', elapsedMs, cause)];
  return decideElectionOrAlarm(view, rule, nowMs, elapsedMs, cause, 'primary-failing');
}

/**
 * Decides what to do about a full disk on the primary. Returns an election if a replica can take over.
 *
 * Returns an alarm instead if no replica can take over, if the last failover was too recent, or if all other members
 * recently had a full disk too. The primary then keeps its role: reads still work, and writers get PostgreSQL's own
 * error.
 *
 * Returns null if the disk is not full, or if the election must wait until the disk has been full for `hangTimeoutMs`.
 */
export function handlePrimaryDiskFull(view: AgentView, rule: QuorumRule, nowMs: number): AgentDecision | null {
  const diskFullForMs = getLocalMemberReport(view)?.diskFullForMs;
  if (diskFullForMs === undefined) return null;
  if (isInFailoverCooldown(view, nowMs))
    return createAlarmDecision('primary-disk-full', { blockedByEarlierFailover: true });
  if (!canReplacePrimary(view, rule, nowMs)) return createAlarmDecision('primary-disk-full');
  const { hangTimeoutMs } = view.config;
  if (diskFullForMs < hangTimeoutMs) return null;
  // Do not fail over if all other members also had a full disk a moment ago. The members then probably share one disk,
  // so a failover would not help.
  const wereOthersRecentlyFull = Object.keys(view.state.members).every(
    id => id === view.self || nowMs - (view.local.diskFullAtMs?.[id] ?? Number.NEGATIVE_INFINITY) < 2 * hangTimeoutMs,
  );
  if (wereOthersRecentlyFull) return createAlarmDecision('primary-disk-full');
  return decideToStartElection(
    view,
    'primary-failing',
    diskFullForMs,
    `the disk of the primary ${view.self} was full for ${formatMeasuredDuration(diskFullForMs)}`,
  );
}

function decideElectionOrAlarm(
  view: AgentView,
  rule: QuorumRule,
  nowMs: number,
  noticedMs: number,
  cause: string,
  code: AgentAlarmCode,
): readonly AgentDecision[] {
  return canReplacePrimary(view, rule, nowMs)
    ? [decideToStartElection(view, 'primary-failing', noticedMs, cause)]
    : [createAlarmDecision(code)];
}
