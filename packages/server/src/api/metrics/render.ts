// Renders GET /metrics from the status document, the history of terms (one record per elected primary) and the servers' resource usage. The metric catalogue describes each metric.

import type { ArchiveStatus } from '@understudy/core/archive';
import { lagBytes, parseLsn, type TermRecord } from '@understudy/core/cluster';
import type { RouterTraffic } from '@understudy/core/routing';
import { Registry } from 'prom-client';
import type { ClusterLoad } from '../facade.ts';
import type { MemberStatus, StatusDocument } from '../types.ts';
import { MetricsExposition } from './exposition.ts';
import { computePhaseDurations, type FailoverMeter } from './failover-meter.ts';

/** Each role is a separate series, so that a role change shows as a change of value. */
const ROLES: readonly MemberStatus['role'][] = ['primary', 'replica', 'none'];
const VERDICTS: readonly StatusDocument['verdict'][] = ['healthy', 'degraded', 'no-primary'];
/** Values of the `cause` label of `router_retries_total`; the metric's help text explains them. They are exported as 0 from the start, so that the first occurrence shows as an increase. */
const RETRY_CAUSES = [
  '25006',
  '40001',
  '57P01',
  'lost',
  'lane-lost',
  'lane-shed',
  'lane-too-large',
  'moved',
  'carried-over',
  'differs',
  'commit-committed',
  'commit-rolled-back',
  'commit-unknown',
  'given-up',
];

const SESSION_STATES = ['active', 'idle', 'idle-in-transaction', 'other'];

export interface MetricsInputs {
  readonly status: StatusDocument;
  readonly history: readonly TermRecord[];
  readonly load: ClusterLoad;
  readonly meter: FailoverMeter;
  readonly version: string;
}

/** Returns all metrics in Prometheus' text exposition format. */
export async function renderMetrics({ status, history, load, meter, version }: MetricsInputs): Promise<string> {
  const out = new MetricsExposition();
  clusterMetrics(out, status, version);
  memberMetrics(out, status);
  loadMetrics(out, load);
  historyMetrics(out, history);
  meterMetrics(out, meter, history);
  routerMetrics(out, status);
  return await out.text();
}

export const METRICS_CONTENT_TYPE: string = Registry.PROMETHEUS_CONTENT_TYPE;

function clusterMetrics(out: MetricsExposition, status: StatusDocument, version: string): void {
  out.set('info', { cluster: status.cluster, version }, 1);
  for (const verdict of VERDICTS) out.set('verdict', { verdict }, Number(verdict === status.verdict));
  out.set('term', {}, status.term);
  out.set('paused', {}, Number(status.paused));
  out.set('protected', {}, Number(status.durability.protected));
  out.set('acks', {}, status.durability.acks);
  out.set('alarms', {}, status.alarms.length);
  standbyMetrics(out, status);
  if (status.archive) archiveMetrics(out, status.archive);
}

function archiveMetrics(
  out: MetricsExposition,
  { state, behindBytes, newestAtMs, oldestAtMs, lastBackupAtMs, provenAtMs }: ArchiveStatus,
): void {
  out.set('archive_failing', {}, Number(state === 'failing'));
  if (behindBytes !== null) out.set('archive_behind_bytes', {}, behindBytes);
  if (newestAtMs !== null) out.set('archive_newest_timestamp_seconds', {}, newestAtMs / 1000);
  if (oldestAtMs !== null) out.set('archive_oldest_timestamp_seconds', {}, oldestAtMs / 1000);
  if (provenAtMs !== null) out.set('archive_proven_timestamp_seconds', {}, provenAtMs / 1000);
  if (lastBackupAtMs !== null) out.set('archive_last_backup_timestamp_seconds', {}, lastBackupAtMs / 1000);
}

function standbyMetrics(out: MetricsExposition, { standby, members }: StatusDocument): void {
  out.set('standby', {}, Number(standby !== undefined));
  if (!standby) return;
  for (const { id, standbyLeader } of members)
    out.set('standby_leader', { member: id }, Number(standbyLeader === true));
  out.set('standby_streaming', {}, Number(standby.streamsFrom !== null));
  if (standby.lagBytes !== null) out.set('standby_lag_bytes', {}, standby.lagBytes);
  if (standby.sourceSeenMs !== null) out.set('standby_source_seen_seconds', {}, standby.sourceSeenMs / 1000);
  if (standby.lastCommitAtMs !== null)
    out.set('standby_last_commit_timestamp_seconds', {}, standby.lastCommitAtMs / 1000);
}

function memberMetrics(out: MetricsExposition, status: StatusDocument): void {
  for (const member of status.members) {
    const labels = { member: member.id };
    out.set('member_up', labels, Number(member.state === 'running'));
    for (const role of ROLES) out.set('member_role', { ...labels, role }, Number(role === member.role));
    if (member.timeline !== null) out.set('member_timeline', labels, member.timeline);
    out.set('member_in_cohort', labels, Number(member.inCohort));
    out.set('member_replay_paused', labels, Number(member.replayPaused === true));
    const received = receiveLagBytes(status, member);
    if (received !== null) out.set('member_receive_lag_bytes', labels, received);
    if (member.lagBytes !== null) out.set('member_replay_lag_bytes', labels, member.lagBytes);
    if (member.applyDelayMs !== undefined) out.set('member_apply_delay_seconds', labels, member.applyDelayMs / 1000);
    if (member.lagMs !== null) out.set('member_replay_lag_seconds', labels, member.lagMs / 1000);
    for (const [stage, lag] of Object.entries(member.lagStages ?? {})) {
      if (lag === null) continue;
      out.set('member_stage_lag_bytes', { ...labels, stage }, lag.bytes);
      out.set('member_stage_lag_seconds', { ...labels, stage }, lag.ms / 1000);
    }
  }
}

function loadMetrics(out: MetricsExposition, { members, disk, certificates, etcd }: ClusterLoad): void {
  for (const { file, endsAtMs } of certificates)
    out.set('certificate_end_timestamp_seconds', { file }, endsAtMs / 1000);
  for (const { name: node, trouble, databaseBytes } of etcd) {
    out.set('etcd_node_up', { node }, Number(trouble === null));
    if (databaseBytes !== null) out.set('etcd_database_bytes', { node }, databaseBytes);
  }
  if (disk !== null) {
    out.set('disk_free_bytes', {}, disk.freeBytes);
    out.set('disk_size_bytes', {}, disk.sizeBytes);
  }
  for (const [member, load] of members) {
    for (const { name: database, bytes, transactionIdAge } of load.databases) {
      out.set('database_bytes', { member, database }, bytes);
      out.set('database_transaction_id_age', { member, database }, transactionIdAge);
    }
    out.set('wal_bytes', { member }, load.walBytes);
    for (const state of SESSION_STATES) out.set('sessions', { member, state }, load.sessions[state] ?? 0);
    out.set('sessions_limit', { member }, load.sessionsLimit);
    out.set('sessions_blocked', { member }, load.blocked);
    out.set('longest_transaction_seconds', { member }, load.longestTransactionMs / 1000);
    for (const { name: slot, heldBytes } of load.slots) out.set('slot_held_bytes', { member, slot }, heldBytes);
    out.count('conflicts_total', { member }, load.conflicts);
    out.count('checkpoints_total', { member, cause: 'timed' }, load.checkpoints.timed);
    out.count('checkpoints_total', { member, cause: 'requested' }, load.checkpoints.requested);
  }
}

/** Returns null if either LSN is unknown. */
function receiveLagBytes(status: StatusDocument, member: MemberStatus): number | null {
  const flushed = status.members.find(({ id }) => id === status.primary)?.receiveLsn;
  return flushed && member.receiveLsn ? lagBytes(parseLsn(flushed), parseLsn(member.receiveLsn)) : null;
}

/** Exports the recent terms by cause, and the phases of the last change of primary. */
function historyMetrics(out: MetricsExposition, history: readonly TermRecord[]): void {
  const terms = new Map<string, number>();
  for (const { trigger } of history) terms.set(trigger, (terms.get(trigger) ?? 0) + 1);
  for (const [trigger, count] of terms) out.set('recent_terms', { trigger }, count);
  const last = history.findLast(record => record.trigger !== 'bootstrap');
  if (!last) return;
  out.set('last_failover_timestamp_seconds', {}, last.raisedAtMs / 1000);
  out.set('last_failover_lost_bytes', {}, last.lostBytes);
  for (const [phase, durationMs] of Object.entries(computePhaseDurations(last))) {
    if (durationMs !== null) out.set('last_failover_phase_seconds', { phase }, durationMs / 1000);
  }
}

function meterMetrics(out: MetricsExposition, meter: FailoverMeter, history: readonly TermRecord[]): void {
  meter.update(history);
  for (const [kind, count] of meter.events) out.count('events_total', { kind }, count);
  for (const [trigger, count] of meter.failovers) out.count('failovers_total', { trigger }, count);
  for (const [phase, histogram] of Object.entries(meter.phases))
    out.histogram('failover_phase_seconds', { phase }, histogram);
}

function routerMetrics(out: MetricsExposition, { router }: StatusDocument): void {
  // A router on another machine has no local PID, so it counts as up once it has reported traffic.
  out.set('router_up', {}, Number(router.pid !== null || router.traffic !== undefined));
  out.set('router_clients', {}, router.clients);
  out.set('router_held', {}, router.held);
  out.count('router_writes_total', {}, router.writes);
  for (const [member, readCount] of Object.entries(router.reads))
    out.count('router_reads_total', { member }, readCount);
  if (router.traffic) trafficMetrics(out, router.traffic);
}

function trafficMetrics(out: MetricsExposition, traffic: RouterTraffic): void {
  const { sessions, prepared } = traffic;
  out.set('router_sessions', { state: 'active' }, sessions.active);
  out.set('router_sessions', { state: 'idle' }, sessions.idle);
  out.set('router_sessions', { state: 'in-transaction' }, sessions.inTransaction);
  out.set('router_pinned_sessions', {}, sessions.pinned);
  out.histogram('router_hold_seconds', {}, traffic.holds);
  for (const [cause, count] of Object.entries(traffic.holdFailures))
    out.count('router_hold_failures_total', { cause }, count);
  for (const [member, answers] of Object.entries(traffic.answers))
    out.histogram('router_answer_seconds', { member }, answers);
  for (const [reason, waits] of Object.entries(traffic.waits))
    out.histogram('router_fresh_wait_seconds', { reason }, waits);
  for (const cause of RETRY_CAUSES) out.count('router_retries_total', { cause }, 0);
  for (const [cause, count] of Object.entries(traffic.retries)) out.count('router_retries_total', { cause }, count);
  out.count('router_lane_reads_total', {}, traffic.laneReads);
  out.set('router_lanes', {}, traffic.lanes);
  for (const { member, role, connections, idle, waiting } of traffic.pools) {
    out.set('router_pool_connections', { member, role, state: 'busy' }, connections - idle);
    out.set('router_pool_connections', { member, role, state: 'idle' }, idle);
    out.set('router_pool_waiting', { member, role }, waiting);
  }
  out.count('router_parses_total', { outcome: 'sent' }, prepared.sent);
  out.count('router_parses_total', { outcome: 'reused' }, prepared.reused);
  out.count('router_refused_logins_total', {}, traffic.refusedLogins);
  out.count('router_cancels_total', {}, traffic.cancels);
}
