// Renders GET /metrics from the status document, the history of terms (one record per elected primary) and the servers'
// resource usage. The metric catalogue describes each metric.

import type { ArchiveStatus } from '@understudy/core/archive';
import {
  beginsWithNewData,
  computeFailoverTiming,
  lagBytes,
  parseLsn,
  type TermRecord,
} from '@understudy/core/cluster';
import { ROUTER_COUNTERS, type RouterCounterName, type RouterTraffic } from '@understudy/core/routing';
import { Registry } from 'prom-client';
import type { ExternalProxyStatus } from '../external-proxy-status.ts';
import type { ClusterResourceUsage } from '../facade.ts';
import type { MemberStatus, StatusDocument } from '../types.ts';
import { MetricsExposition } from './exposition.ts';
import type { FailoverMetrics } from './failover-metrics.ts';

/**
 * `member_role` has one series for each of these roles, with the value 1 or 0. A role change therefore changes values
 * instead of creating a new series.
 */
const ROLES: readonly MemberStatus['role'][] = ['primary', 'replica', 'none'];
const HEALTH_STATES: readonly StatusDocument['verdict'][] = ['healthy', 'degraded', 'no-primary'];
/**
 * Values of the `cause` label of `router_retries_total`, explained in the metric's help text. Each cause is exported as
 * 0 before it first occurs, so that Prometheus sees the first occurrence as an increase.
 */
const RETRY_CAUSES = [
  '25006',
  '40001',
  '57P01',
  'lost',
  'stale',
  'lane-lost',
  'lane-shed',
  'lane-slow',
  'blocked',
  'overdue',
  'primary-away',
  'preamble',
  'lane-too-large',
  'moved',
  'carried-over',
  'differs',
  'commit-committed',
  'commit-rolled-back',
  'commit-unknown',
  'given-up',
  'failed',
  'session-closed',
];

const SESSION_STATES = ['active', 'idle', 'idle-in-transaction', 'other'];

export interface MetricsInputs {
  readonly status: StatusDocument;
  readonly history: readonly TermRecord[];
  readonly resourceUsage: ClusterResourceUsage;
  readonly failoverMetrics: FailoverMetrics;
  readonly version: string;
}

/** Returns all metrics in Prometheus' text exposition format. */
export async function renderMetrics({
  status,
  history,
  resourceUsage,
  failoverMetrics,
  version,
}: MetricsInputs): Promise<string> {
  const exposition = new MetricsExposition();
  addClusterMetrics(exposition, status, version);
  addMemberMetrics(exposition, status);
  addResourceMetrics(exposition, resourceUsage);
  addHistoryMetrics(exposition, history);
  addFailoverMetrics(exposition, failoverMetrics, history);
  exposition.setGauge('router_replicas_unused', {}, Number(status.reads?.warning !== undefined));
  // Only a router of this supervisor has a PID. The others export their own metrics.
  if (status.router.pid !== null) addRouterMetrics(exposition, status);
  return await exposition.text();
}

/** Returns a proxy's own metrics. If `cluster` is null, they include those of its external servers. */
export async function renderProxyMetrics(
  status: ExternalProxyStatus,
  cluster: string | null,
  version: string,
): Promise<string> {
  const exposition = new MetricsExposition();
  exposition.setGauge('info', { cluster: cluster ?? 'external', version }, 1);
  if (cluster === null) addExternalServerMetrics(exposition, status);
  addRouterMetrics(exposition, status);
  return await exposition.text();
}

/** The metrics have the same names as a cluster's. */
function addExternalServerMetrics(exposition: MetricsExposition, status: ExternalProxyStatus): void {
  addVerdictMetrics(exposition, status);
  for (const { id: member, role, timeline, lagBytes } of status.members) {
    exposition.setGauge('member_up', { member }, 1);
    for (const each of ROLES) exposition.setGauge('member_role', { member, role: each }, Number(each === role));
    exposition.setGauge('member_timeline', { member }, timeline);
    if (lagBytes !== null) exposition.setGauge('member_replay_lag_bytes', { member }, lagBytes);
  }
  for (const { code, member } of status.alarms)
    if (code === 'address-unreachable') exposition.setGauge('member_up', { member }, 0);
}

function addVerdictMetrics(exposition: MetricsExposition, status: StatusDocument | ExternalProxyStatus): void {
  for (const verdict of HEALTH_STATES) exposition.setGauge('verdict', { verdict }, Number(verdict === status.verdict));
  // A router on another machine has no local PID, so it counts as up once it has reported traffic.
  exposition.setGauge('router_up', {}, Number(status.router.pid !== null || status.router.traffic !== undefined));
  exposition.setGauge('term', {}, status.term);
  exposition.setGauge('alarms', {}, status.alarms.length);
  for (const { code, member } of status.alarms) exposition.setGauge('alarm_active', { code, member }, 1);
}

export const METRICS_CONTENT_TYPE: string = Registry.PROMETHEUS_CONTENT_TYPE;

function addClusterMetrics(exposition: MetricsExposition, status: StatusDocument, version: string): void {
  exposition.setGauge('info', { cluster: status.cluster, version }, 1);
  addVerdictMetrics(exposition, status);
  exposition.setGauge('paused', {}, Number(status.paused));
  exposition.setGauge('protected', {}, Number(status.durability.protected));
  exposition.setGauge('acks', {}, status.durability.acks);
  addStandbyMetrics(exposition, status);
  if (status.archive) addArchiveMetrics(exposition, status.archive);
}

function addArchiveMetrics(
  exposition: MetricsExposition,
  { state, behindBytes, newestAtMs, oldestAtMs, lastBackupAtMs, provenAtMs }: ArchiveStatus,
): void {
  exposition.setGauge('archive_failing', {}, Number(state === 'failing'));
  if (behindBytes !== null) exposition.setGauge('archive_behind_bytes', {}, behindBytes);
  if (newestAtMs !== null) exposition.setGauge('archive_newest_timestamp_seconds', {}, newestAtMs / 1000);
  if (oldestAtMs !== null) exposition.setGauge('archive_oldest_timestamp_seconds', {}, oldestAtMs / 1000);
  if (provenAtMs !== null) exposition.setGauge('archive_proven_timestamp_seconds', {}, provenAtMs / 1000);
  if (lastBackupAtMs !== null) exposition.setGauge('archive_last_backup_timestamp_seconds', {}, lastBackupAtMs / 1000);
}

function addStandbyMetrics(exposition: MetricsExposition, { standby, members }: StatusDocument): void {
  exposition.setGauge('standby', {}, Number(standby !== undefined));
  if (!standby) return;
  for (const { id, standbyLeader } of members)
    exposition.setGauge('standby_leader', { member: id }, Number(standbyLeader === true));
  exposition.setGauge('standby_streaming', {}, Number(standby.streamsFrom !== null));
  if (standby.lagBytes !== null) exposition.setGauge('standby_lag_bytes', {}, standby.lagBytes);
  if (standby.sourceSeenMs !== null)
    exposition.setGauge('standby_source_seen_seconds', {}, standby.sourceSeenMs / 1000);
  if (standby.lastCommitAtMs !== null)
    exposition.setGauge('standby_last_commit_timestamp_seconds', {}, standby.lastCommitAtMs / 1000);
}

function addMemberMetrics(exposition: MetricsExposition, status: StatusDocument): void {
  for (const member of status.members) {
    const labels = { member: member.id };
    exposition.setGauge('member_up', labels, Number(member.state === 'running'));
    for (const role of ROLES) exposition.setGauge('member_role', { ...labels, role }, Number(role === member.role));
    if (member.timeline !== null) exposition.setGauge('member_timeline', labels, member.timeline);
    exposition.setGauge('member_in_cohort', labels, Number(member.inCohort));
    exposition.setGauge('member_replay_paused', labels, Number(member.replayPaused === true));
    const receiveLag = receiveLagBytes(status, member);
    if (receiveLag !== null) exposition.setGauge('member_receive_lag_bytes', labels, receiveLag);
    if (member.lagBytes !== null) exposition.setGauge('member_replay_lag_bytes', labels, member.lagBytes);
    if (member.applyDelayMs !== undefined)
      exposition.setGauge('member_apply_delay_seconds', labels, member.applyDelayMs / 1000);
    if (member.lagMs !== null) exposition.setGauge('member_replay_lag_seconds', labels, member.lagMs / 1000);
    for (const [stage, lag] of Object.entries(member.lagStages ?? {})) {
      if (lag === null) continue;
      exposition.setGauge('member_stage_lag_bytes', { ...labels, stage }, lag.bytes);
      exposition.setGauge('member_stage_lag_seconds', { ...labels, stage }, lag.ms / 1000);
    }
  }
}

function addResourceMetrics(
  exposition: MetricsExposition,
  { members, disk, certificates, etcd }: ClusterResourceUsage,
): void {
  for (const { file, endsAtMs } of certificates)
    exposition.setGauge('certificate_end_timestamp_seconds', { file }, endsAtMs / 1000);
  for (const { name: node, trouble, databaseBytes } of etcd) {
    exposition.setGauge('etcd_node_up', { node }, Number(trouble === null));
    if (databaseBytes !== null) exposition.setGauge('etcd_database_bytes', { node }, databaseBytes);
  }
  if (disk !== null) {
    exposition.setGauge('disk_free_bytes', {}, disk.freeBytes);
    exposition.setGauge('disk_size_bytes', {}, disk.sizeBytes);
  }
  for (const [member, load] of members) {
    for (const { name: database, bytes, transactionIdAge } of load.databases) {
      exposition.setGauge('database_bytes', { member, database }, bytes);
      exposition.setGauge('database_transaction_id_age', { member, database }, transactionIdAge);
    }
    exposition.setGauge('wal_bytes', { member }, load.walBytes);
    for (const state of SESSION_STATES) exposition.setGauge('sessions', { member, state }, load.sessions[state] ?? 0);
    exposition.setGauge('sessions_limit', { member }, load.sessionsLimit);
    exposition.setGauge('sessions_blocked', { member }, load.blockedSessions);
    exposition.setGauge('longest_transaction_seconds', { member }, load.longestTransactionMs / 1000);
    for (const { name: slot, retainedWalBytes } of load.slots)
      exposition.setGauge('slot_held_bytes', { member, slot }, retainedWalBytes);
    exposition.addToCounter('conflicts_total', { member }, load.recoveryConflicts);
    exposition.addToCounter('checkpoints_total', { member, cause: 'timed' }, load.checkpoints.timed);
    exposition.addToCounter('checkpoints_total', { member, cause: 'requested' }, load.checkpoints.requested);
  }
}

/**
 * Returns how many bytes of the primary's WAL the member has not received yet, or null if either server's LSN is
 * unknown.
 */
function receiveLagBytes(status: StatusDocument, member: MemberStatus): number | null {
  // The positions of an unreachable member are those of its last report.
  if (member.lagBytes === null) return null;
  const primaryFlushLsn = status.members.find(({ id }) => id === status.primary)?.receiveLsn;
  return primaryFlushLsn && member.receiveLsn ? lagBytes(parseLsn(primaryFlushLsn), parseLsn(member.receiveLsn)) : null;
}

/** Exports the number of recent elections by cause, and the phase durations of the last change of primary. */
function addHistoryMetrics(exposition: MetricsExposition, history: readonly TermRecord[]): void {
  const terms = new Map<string, number>();
  for (const { trigger } of history) terms.set(trigger, (terms.get(trigger) ?? 0) + 1);
  for (const [trigger, count] of terms) exposition.setGauge('recent_terms', { trigger }, count);
  const last = history.findLast(record => !beginsWithNewData(record));
  if (!last) return;
  const { startedAtMs, phases } = computeFailoverTiming(last);
  exposition.setGauge('last_failover_timestamp_seconds', {}, startedAtMs / 1000);
  exposition.setGauge('last_failover_lost_bytes', {}, last.lostBytes);
  for (const { name, ms } of phases) exposition.setGauge('last_failover_phase_seconds', { phase: name }, ms / 1000);
}

function addFailoverMetrics(
  exposition: MetricsExposition,
  failoverMetrics: FailoverMetrics,
  history: readonly TermRecord[],
): void {
  failoverMetrics.update(history);
  for (const [kind, count] of failoverMetrics.eventCounts) exposition.addToCounter('events_total', { kind }, count);
  for (const [trigger, count] of failoverMetrics.failoverCounts)
    exposition.addToCounter('failovers_total', { trigger }, count);
  for (const [phase, histogram] of failoverMetrics.phaseHistograms)
    exposition.addHistogram('failover_phase_seconds', { phase }, histogram);
}

function addRouterMetrics(
  exposition: MetricsExposition,
  { router, reads }: Pick<StatusDocument, 'router' | 'reads'>,
): void {
  exposition.setGauge('router_clients', {}, router.clients);
  exposition.setGauge('router_held', {}, router.held);
  exposition.addToCounter('router_writes_total', {}, router.writes);
  for (const [member, readCount] of Object.entries(router.reads))
    exposition.addToCounter('router_reads_total', { member }, readCount);
  if (router.traffic) addTrafficMetrics(exposition, router.traffic);
  if (reads?.replicaShare != null) exposition.setGauge('router_replica_read_ratio', {}, reads.replicaShare);
}

function addTrafficMetrics(exposition: MetricsExposition, traffic: RouterTraffic): void {
  const { sessions, prepared, load } = traffic;
  if (load) {
    exposition.setGauge('router_workers', {}, load.workers);
    exposition.setGauge('router_event_loop_utilization_ratio', {}, load.maxUtilization);
    exposition.setGauge('router_event_loop_delay_seconds', {}, load.maxDelayMs / 1000);
  }
  exposition.setGauge('router_sessions', { state: 'active' }, sessions.active);
  exposition.setGauge('router_sessions', { state: 'idle' }, sessions.idle);
  exposition.setGauge('router_sessions', { state: 'in-transaction' }, sessions.inTransaction);
  exposition.setGauge('router_pinned_sessions', {}, sessions.pinned);
  exposition.addHistogram('router_hold_seconds', {}, traffic.holds);
  for (const [cause, count] of Object.entries(traffic.holdFailures))
    exposition.addToCounter('router_hold_failures_total', { cause }, count);
  for (const [member, answers] of Object.entries(traffic.answers))
    exposition.addHistogram('router_answer_seconds', { member }, answers);
  for (const [reason, waits] of Object.entries(traffic.waits))
    exposition.addHistogram('router_fresh_wait_seconds', { reason }, waits);
  for (const cause of RETRY_CAUSES) exposition.addToCounter('router_retries_total', { cause }, 0);
  for (const [cause, count] of Object.entries(traffic.retries))
    exposition.addToCounter('router_retries_total', { cause }, count);
  const { 'fresh-replica': onReplicas = 0, ...onPrimary } = traffic.readRoutes.total;
  exposition.addToCounter('router_replica_reads_total', {}, onReplicas);
  for (const [reason, count] of Object.entries({ 'write-transaction': 0, ...onPrimary }))
    exposition.addToCounter('router_primary_reads_total', { reason }, count);
  for (const [name, { metric }] of Object.entries(ROUTER_COUNTERS))
    exposition.addToCounter(metric, {}, traffic[name as RouterCounterName]);
  exposition.setGauge('router_lanes', {}, traffic.lanes);
  for (const { member, role, connections, idle, waiting } of traffic.pools) {
    exposition.setGauge('router_pool_connections', { member, role, state: 'busy' }, connections - idle);
    exposition.setGauge('router_pool_connections', { member, role, state: 'idle' }, idle);
    exposition.setGauge('router_pool_waiting', { member, role }, waiting);
  }
  for (const { member, user, database, busy, waiting } of traffic.tenants) {
    exposition.setGauge('router_tenant_connections', { member, user, database }, busy);
    exposition.setGauge('router_tenant_waiting', { member, user, database }, waiting);
  }
  exposition.addToCounter('router_parses_total', { outcome: 'sent' }, prepared.sent);
  exposition.addToCounter('router_parses_total', { outcome: 'reused' }, prepared.reused);
}
