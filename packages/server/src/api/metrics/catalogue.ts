// The definitions of all Prometheus metrics.

import { ROUTER_COUNTERS, type RouterCounterName } from '@understudy/core/routing';

/**
 * The definition of a metric. To keep the cardinality low, label values come from fixed lists or name parts of the
 * cluster, such as members, databases and slots.
 */
export interface MetricSpec {
  readonly type: 'gauge' | 'counter' | 'histogram';
  readonly labels: readonly string[];
  readonly help: string;
}

const DECLARED_METRICS = {
  info: { type: 'gauge', labels: ['cluster', 'version'], help: 'Version and name; always 1.' },
  verdict: {
    type: 'gauge',
    labels: ['verdict'],
    help: 'State of the cluster: 1 for the current state, 0 for the others.',
  },
  term: { type: 'gauge', labels: [], help: 'Number of the current term. It grows with each change of the primary.' },
  paused: { type: 'gauge', labels: [], help: '1 while the cluster is paused: there are no automatic actions.' },
  protected: { type: 'gauge', labels: [], help: '1 while acknowledged commits survive the loss of the primary.' },
  acks: { type: 'gauge', labels: [], help: 'How many replicas must have a commit before it is acknowledged.' },
  alarms: { type: 'gauge', labels: [], help: 'Number of alarms: each needs an operator.' },
  alarm_active: {
    type: 'gauge',
    labels: ['code', 'member'],
    help: '1 for each alarm. docs/runbook.md explains the codes.',
  },
  events_total: { type: 'counter', labels: ['kind'], help: 'Events by kind. docs/events.md lists the kinds.' },

  standby: { type: 'gauge', labels: [], help: '1 while the cluster is a standby of another cluster.' },
  standby_leader: {
    type: 'gauge',
    labels: ['member'],
    help: '1 for the member that streams from the source of a standby cluster.',
  },
  standby_streaming: { type: 'gauge', labels: [], help: '1 while the standby leader streams from the source.' },
  standby_lag_bytes: {
    type: 'gauge',
    labels: [],
    help: 'WAL of the source, as last seen, that the standby leader has not replayed.',
  },
  standby_source_seen_seconds: {
    type: 'gauge',
    labels: [],
    help: 'How long ago a server of the source last answered.',
  },
  standby_last_commit_timestamp_seconds: {
    type: 'gauge',
    labels: [],
    help: 'When the last transaction that the standby leader has replayed was committed at the source.',
  },
  archive_failing: {
    type: 'gauge',
    labels: [],
    help: '1 while WAL cannot be archived. Missing if there is no archive.',
  },
  archive_behind_bytes: { type: 'gauge', labels: [], help: 'WAL of the primary that is not in the archive yet.' },
  archive_newest_timestamp_seconds: { type: 'gauge', labels: [], help: 'The newest moment that you can go back to.' },
  archive_oldest_timestamp_seconds: { type: 'gauge', labels: [], help: 'The oldest moment that you can go back to.' },
  archive_proven_timestamp_seconds: {
    type: 'gauge',
    labels: [],
    help: 'When the last test restore from the archive succeeded.',
  },
  archive_last_backup_timestamp_seconds: {
    type: 'gauge',
    labels: [],
    help: 'When the last base backup was added to the archive.',
  },
  member_up: { type: 'gauge', labels: ['member'], help: '1 while PostgreSQL on the member is running and answers.' },
  member_role: { type: 'gauge', labels: ['member', 'role'], help: '1 for the role that the member has.' },
  member_timeline: { type: 'gauge', labels: ['member'], help: "PostgreSQL's timeline." },
  member_in_cohort: { type: 'gauge', labels: ['member'], help: "1 while the member's acknowledgement counts." },
  member_receive_lag_bytes: {
    type: 'gauge',
    labels: ['member'],
    help: 'WAL that the primary has flushed and the member has not received.',
  },
  member_replay_lag_bytes: {
    type: 'gauge',
    labels: ['member'],
    help: 'WAL that the primary has flushed and the member has not replayed.',
  },
  member_replay_lag_seconds: {
    type: 'gauge',
    labels: ['member'],
    help: 'How old the data is that a read on the member sees.',
  },
  member_apply_delay_seconds: {
    type: 'gauge',
    labels: ['member'],
    help: 'The configured delay of a delayed replica.',
  },
  member_stage_lag_bytes: {
    type: 'gauge',
    labels: ['member', 'stage'],
    help: 'WAL that has not reached the stage (sent, written, flushed, replayed), as the primary sees it.',
  },
  member_stage_lag_seconds: {
    type: 'gauge',
    labels: ['member', 'stage'],
    help: 'How long ago the primary was where the stage (sent, written, flushed, replayed) is now.',
  },
  disk_free_bytes: { type: 'gauge', labels: [], help: "Free space on the disk of this machine's data directory." },
  disk_size_bytes: { type: 'gauge', labels: [], help: 'Size of that disk.' },
  database_bytes: { type: 'gauge', labels: ['member', 'database'], help: 'Size of each database.' },
  database_transaction_id_age: {
    type: 'gauge',
    labels: ['member', 'database'],
    help: 'Transactions since the oldest row was frozen. PostgreSQL stops taking writes before it reaches 2147483648.',
  },
  wal_bytes: { type: 'gauge', labels: ['member'], help: 'Size of the WAL files.' },
  sessions: {
    type: 'gauge',
    labels: ['member', 'state'],
    help: 'Sessions on the server, including those of the router: active, idle, idle-in-transaction, other.',
  },
  sessions_limit: { type: 'gauge', labels: ['member'], help: 'max_connections.' },
  sessions_blocked: {
    type: 'gauge',
    labels: ['member'],
    help: 'Sessions that are waiting for a lock of another session.',
  },
  longest_transaction_seconds: { type: 'gauge', labels: ['member'], help: 'Age of the oldest open transaction.' },
  slot_held_bytes: {
    type: 'gauge',
    labels: ['member', 'slot'],
    help: 'WAL that the server keeps for each replication slot.',
  },
  conflicts_total: {
    type: 'counter',
    labels: ['member'],
    help: 'Queries that a replica cancelled because they conflicted with replay.',
  },
  checkpoints_total: {
    type: 'counter',
    labels: ['member', 'cause'],
    help: 'Checkpoints: timed, or requested (mostly because max_wal_size was reached).',
  },
  certificate_end_timestamp_seconds: {
    type: 'gauge',
    labels: ['file'],
    help: 'When a certificate that this machine shows or trusts expires.',
  },
  etcd_node_up: {
    type: 'gauge',
    labels: ['node'],
    help: '1 while the etcd node answers and is connected to the others.',
  },
  etcd_database_bytes: {
    type: 'gauge',
    labels: ['node'],
    help: 'Size of the database of the etcd node. At 2 GB, etcd stops taking writes.',
  },
  member_replay_paused: { type: 'gauge', labels: ['member'], help: '1 while an operator has paused replay.' },

  failovers_total: {
    type: 'counter',
    labels: ['trigger'],
    help: 'Changes of the primary by cause. Planned changes have the trigger switchover. Restores and major upgrades do not count.',
  },
  failover_phase_seconds: {
    type: 'histogram',
    labels: ['phase'],
    help: 'Duration of each phase of a change of the primary: detection (in a switchover: shutdown), election, promotion, catch-up.',
  },
  recent_terms: { type: 'gauge', labels: ['trigger'], help: 'Terms in the recent history, by cause.' },
  last_failover_timestamp_seconds: { type: 'gauge', labels: [], help: 'When the last change of the primary began.' },
  last_failover_lost_bytes: {
    type: 'gauge',
    labels: [],
    help: 'WAL of the old primary that the new primary does not have; 0 with quorum.',
  },
  last_failover_phase_seconds: {
    type: 'gauge',
    labels: ['phase'],
    help: 'Duration of each phase of the last change of the primary.',
  },

  router_up: {
    type: 'gauge',
    labels: [],
    help: '1 while a router runs. On several machines, the members export it for all proxies together.',
  },
  router_clients: { type: 'gauge', labels: [], help: 'Client connections.' },
  router_sessions: { type: 'gauge', labels: ['state'], help: 'Clients by state: active, idle, in-transaction.' },
  router_pinned_sessions: {
    type: 'gauge',
    labels: [],
    help: 'Clients that keep their own server connection because of session state.',
  },
  router_held: { type: 'gauge', labels: [], help: 'Statements that are waiting for a primary or a fresh replica.' },
  router_hold_seconds: {
    type: 'histogram',
    labels: [],
    help: 'How long statements waited for a primary before they were sent.',
  },
  router_hold_failures_total: {
    type: 'counter',
    labels: ['cause'],
    help: 'Statements that failed while they waited for a primary: timed-out, or full (too many were waiting).',
  },
  router_writes_total: { type: 'counter', labels: [], help: 'Statements sent to the primary as writes.' },
  router_reads_total: {
    type: 'counter',
    labels: ['member'],
    help: 'Reads answered by each member, in transactions too.',
  },
  router_replica_reads_total: { type: 'counter', labels: [], help: 'Reads answered by replicas.' },
  router_primary_reads_total: {
    type: 'counter',
    labels: ['reason'],
    help: 'Reads answered by the primary, by a reason from docs/reference/read-reasons.md. Those in transactions that have written have the reason write-transaction.',
  },
  router_replica_read_ratio: {
    type: 'gauge',
    labels: [],
    help: 'The fraction of the reads outside write transactions that replicas answered in the last minute. Absent if there were none.',
  },
  router_replicas_unused: {
    type: 'gauge',
    labels: [],
    help: '1 while status warns that the cluster is busy and its replicas get almost no reads.',
  },
  router_answer_seconds: {
    type: 'histogram',
    labels: ['member'],
    help: 'Time from sending a statement (or everything up to a Sync) to a member until its answer is complete.',
  },
  router_fresh_wait_seconds: {
    type: 'histogram',
    labels: ['reason'],
    help: 'How long reads waited for a fresh replica: floor-unknown (for the position of the primary), replicas-stale (for replay), or another reason.',
  },
  router_retries_total: {
    type: 'counter',
    labels: ['cause'],
    help: 'Work that a failover or a replica interrupted, by outcome. Run again: the SQLSTATE of a replica, lost (the connection broke), stale (the replica turned out to be behind), overdue (it gave no answer), primary-away (a read has left a primary that did not answer), blocked (its replay waits for another read), preamble (a statement that the router sent ahead of it failed), or why a lane could not run it. Transactions that continued on another server: moved, carried-over; that did not: differs, given-up. Statements that found no server, or could not be run again: failed. Commits whose server was lost: commit-committed, commit-rolled-back, commit-unknown. Sessions that lost state, such as a lock: session-closed.',
  },
  router_workers: { type: 'gauge', labels: [], help: 'Threads that serve clients.' },
  router_event_loop_utilization_ratio: {
    type: 'gauge',
    labels: [],
    help: 'The share of the last four seconds in which the busiest worker was not idle. Near 1, the routers are the limit.',
  },
  router_event_loop_delay_seconds: {
    type: 'gauge',
    labels: [],
    help: "The longest delay of a worker's timer in the last four seconds, sampled twice a second, in steps of 5 ms.",
  },
  router_lanes: { type: 'gauge', labels: [], help: 'Connections that several clients share at the same time.' },
  router_pool_connections: {
    type: 'gauge',
    labels: ['member', 'role', 'state'],
    help: 'Connections to each member, busy and idle, for all users and databases.',
  },
  router_pool_waiting: {
    type: 'gauge',
    labels: ['member', 'role'],
    help: 'Clients that are waiting for a connection to the member.',
  },
  router_tenant_connections: {
    type: 'gauge',
    labels: ['member', 'user', 'database'],
    help: 'Busy connections of the ten users and databases that hold the most, and of the ten that wait the most.',
  },
  router_tenant_waiting: {
    type: 'gauge',
    labels: ['member', 'user', 'database'],
    help: 'Clients of those users and databases that are waiting for a connection.',
  },
  router_parses_total: {
    type: 'counter',
    labels: ['outcome'],
    help: 'Parse messages of clients: sent to a server, or reused (the server already had the statement).',
  },
} as const;

type CounterMetrics = Record<
  (typeof ROUTER_COUNTERS)[RouterCounterName]['metric'],
  { readonly type: 'counter'; readonly labels: readonly never[]; readonly help: string }
>;

const counterEntries = Object.values(ROUTER_COUNTERS).map(({ metric, help }) => [
  metric,
  { type: 'counter', labels: [], help },
]);

/**
 * All metrics, keyed by name without the `understudy_` prefix. GET /metrics and docs/reference/metrics.md are generated
 * from this table, and the Grafana dashboard and the alert rules are checked against it. Counters start again at 0 when
 * the process restarts, as Prometheus expects.
 */
export const METRICS: typeof DECLARED_METRICS & CounterMetrics = {
  ...DECLARED_METRICS,
  ...Object.fromEntries(counterEntries),
};

export type MetricName = keyof typeof METRICS;

/** Returns the definition of a metric. */
export function getMetricSpec(name: MetricName): MetricSpec {
  return METRICS[name];
}

/** The names of all metrics of type `T`. */
export type MetricNameOfType<T extends MetricSpec['type']> = {
  [N in MetricName]: (typeof METRICS)[N]['type'] extends T ? N : never;
}[MetricName];

/** The label values that metric `N` requires. */
export type MetricLabels<N extends MetricName> = Readonly<Record<(typeof METRICS)[N]['labels'][number], string>>;

/** Returns the name as Prometheus sees it, with the `understudy_` prefix. */
export function prefixedMetricName(name: MetricName): string {
  return `understudy_${name}`;
}
