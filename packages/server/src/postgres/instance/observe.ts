// Queries a running server for its role, timeline, WAL positions, walsenders or walreceiver, and slots. The agent builds the report that it sends to the other members from this observation.

import {
  type Lsn,
  type PrimaryServer,
  parseLsn,
  type ReplicaServer,
  type ReplicationSender,
  type WalReceiver,
} from '@understudy/core/cluster';
import { type Connection, OBSERVER_APPLICATION_NAME, type Row } from '../client/connection.ts';
import { parseConninfo } from '../client/conninfo.ts';
import { STAT_ACTIVITY_SQL, STAT_REPLICATION_SQL } from '../client/stat-functions.ts';
import { findInsufficientSettings } from '../config/recovery-settings.ts';
import { haveWalSendersReloaded } from '../config/synchronous-names.ts';
import { listHistoryFiles, readTimelineHistory } from '../formats/timeline-files.ts';
import { computeWalEnd } from '../formats/wal-end.ts';
import { PostgresError } from '../os/errors.ts';
import { parseSlotRows, type ReplicationSlot, slotsQuery } from './slots.ts';

/** Facts that are observed on both primaries and replicas. */
interface ServerIdentity {
  /** The system identifier, in decimal. */
  readonly systemId: string;
  /**
   * The postmaster's start time, in milliseconds on the server's wall clock. It distinguishes one run of the server
   * from the next.
   */
  readonly startedAtMs: number;
  /** server_version_num, e.g. 180004. */
  readonly serverVersion: number;
  /** synchronous_standby_names as the postmaster has read it. */
  readonly synchronousNames: string;
  readonly slots: readonly ReplicationSlot[];
}

/** The state of a replica's walreceiver. */
interface ReceiverSource {
  readonly pid: number;
  readonly receivedTimeline: number | null;
  /** The time of the last message, as formatted by the server. */
  readonly receivedAt: string | null;
}

/** The state of a running primary or replica at one moment. On a replica, `source` has details of the walreceiver, or is null if none is running. */
export type ServerObservation = ServerIdentity &
  (PrimaryServer | (ReplicaServer & { readonly source: ReceiverSource | null }));

/** The order in which the following statements run matters; see readReplica. They call functions instead of the usual views, which join pg_authid and pg_database and would block while either is locked, for example by VACUUM FULL. */
const IDENTITY_SQL = `SELECT pg_catalog.pg_is_in_recovery() AS in_recovery, (SELECT system_identifier FROM pg_catalog.pg_control_system()) AS system_id,
  (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) * 1000)::pg_catalog.int8 AS started_at_ms,
  pg_catalog.current_setting('server_version_num') AS version, pg_catalog.current_setting('synchronous_standby_names') AS sync_names,
  pg_catalog.current_setting('primary_conninfo') AS conninfo`;
const STARTUP_WAIT_SQL = `SELECT EXISTS (SELECT FROM ${STAT_ACTIVITY_SQL} WHERE backend_type = 'startup' AND wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream')) AS waits`;
const RECEIVE_LSN_SQL = 'SELECT pg_catalog.pg_last_wal_receive_lsn() AS lsn';
const REPLAY_SQL = `SELECT pg_catalog.pg_last_wal_replay_lsn() AS lsn, CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_is_wal_replay_paused() END AS paused,
  (extract(epoch FROM pg_catalog.pg_last_xact_replay_timestamp()) * 1000)::pg_catalog.int8 AS commit_ms`;
const WAL_RECEIVER_SQL = `SELECT pid, status, last_msg_receipt_time::pg_catalog.text AS received_at, received_tli, conninfo,
  (extract(epoch FROM pg_catalog.clock_timestamp() - last_msg_receipt_time) * 1000)::pg_catalog.int8 AS age_ms FROM pg_catalog.pg_stat_wal_receiver`;
const WAL_SENDERS_SQL = `SELECT application_name, w.state, sent_lsn, write_lsn, flush_lsn, replay_lsn, sync_priority FROM ${STAT_REPLICATION_SQL}
  WHERE application_name <> '${OBSERVER_APPLICATION_NAME}' ORDER BY application_name LIMIT 100`;
const WRITE_POSITION_SQL = `SELECT pg_catalog.pg_current_wal_insert_lsn() AS insert_lsn, pg_catalog.pg_current_wal_flush_lsn() AS flush_lsn,
  pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()) AS segment WHERE NOT pg_catalog.pg_is_in_recovery()`;

/**
 * Observes a running server. Timeline histories are read from its data directory. Throws connection errors, and
 * `data-directory-corrupt` if a history file is missing.
 */
export async function observeServer(
  connection: Connection,
  dataDirectory: string,
  major: number,
): Promise<ServerObservation> {
  // If the server is promoted during the observation, the results mix both roles and are discarded. One retry is enough, because a server cannot be promoted twice.
  const observation =
    (await tryObserve(connection, dataDirectory, major)) ?? (await tryObserve(connection, dataDirectory, major));
  if (!observation) throw new PostgresError('server-not-accepting', 'the server is changing its role');
  return observation;
}

async function tryObserve(
  connection: Connection,
  dataDirectory: string,
  major: number,
): Promise<ServerObservation | null> {
  const results = await runCachedStatements(connection, [
    IDENTITY_SQL,
    STARTUP_WAIT_SQL,
    RECEIVE_LSN_SQL,
    REPLAY_SQL,
    WAL_RECEIVER_SQL,
    WAL_SENDERS_SQL,
    WRITE_POSITION_SQL,
    slotsQuery(major),
  ]);
  const [identity, startup, receive, replay, receiver, senders, write, slots] = results.map(
    rows => rows as readonly Row[],
  );
  const row = identity?.[0];
  if (!row) throw new PostgresError('query-failed', 'the server answered without rows');
  const common = { ...readIdentity(row), slots: parseSlotRows(slots ?? []) };
  if (row['in_recovery'] === 'f') {
    if (!write?.[0]) return null;
    return { ...common, ...(await readPrimary(dataDirectory, write[0], (senders ?? []).map(readSender), common)) };
  }
  const [replayTimeline, stillReplica] = await currentTimeline(connection);
  if (!stillReplica) return null;
  const lacks = replay?.[0]?.['paused'] === 't' ? await findInsufficientSettings(connection, dataDirectory) : [];
  const replica = await readReplica(dataDirectory, {
    startup: startup?.[0],
    receive: receive?.[0],
    replay: replay?.[0],
    receiver: receiver?.[0],
    replayTimeline,
    conninfo: row['conninfo'] ?? '',
  });
  return { ...common, ...replica, ...(lacks.length > 0 ? { lacks } : {}) };
}

/** The number of observations made on each connection. */
const queryCounts = new WeakMap<Connection, number>();

/**
 * Runs the statements, which must be the same on every call. A reused connection prepares them, because planning costs
 * the server more than executing them.
 */
async function runCachedStatements(
  connection: Connection,
  statements: readonly string[],
): Promise<readonly (readonly Row[])[]> {
  const count = queryCounts.get(connection) ?? 0;
  queryCounts.set(connection, count + 1);
  if (count === 0) return await connection.query(statements.join(';'));
  if (count === 1) await connection.query(statements.map((sql, i) => `PREPARE look_${i} AS ${sql}`).join(';'));
  return await connection.query(statements.map((_, i) => `EXECUTE look_${i}`).join(';'));
}

function readIdentity(row: Row): Omit<ServerIdentity, 'slots'> {
  return {
    systemId: row['system_id'] ?? '',
    startedAtMs: Number(row['started_at_ms']),
    serverVersion: Number(row['version']),
    synchronousNames: row['sync_names'] ?? '',
  };
}

/** Returns the timeline that a standby is replaying, and whether it is still a standby. Only IDENTIFY_SYSTEM reports the exact timeline; pg_control_checkpoint() lags by a restartpoint. This runs after the WAL positions were read. A standby only moves forward, so those positions are on this timeline or one of its ancestors. */
async function currentTimeline(connection: Connection): Promise<readonly [timeline: number, inRecovery: boolean]> {
  const [system] = await connection.query('IDENTIFY_SYSTEM');
  const [recovery] = await connection.query('SELECT pg_catalog.pg_is_in_recovery() AS in_recovery');
  return [Number(system?.[0]?.['timeline']), recovery?.[0]?.['in_recovery'] === 't'];
}

async function readPrimary(
  dataDirectory: string,
  write: Row,
  senders: readonly ReplicationSender[],
  common: Pick<ServerIdentity, 'synchronousNames' | 'slots'>,
): Promise<PrimaryServer> {
  const timeline = Number.parseInt((write['segment'] ?? '').slice(0, 8), 16);
  return {
    kind: 'primary',
    timeline,
    history: await readTimelineHistory(dataDirectory, timeline),
    insertLsn: parseLsn(write['insert_lsn'] ?? ''),
    flushLsn: parseLsn(write['flush_lsn'] ?? ''),
    senders,
    synchronousNames: common.synchronousNames,
    synchronousNamesInForce: haveWalSendersReloaded(common.synchronousNames, senders),
    failoverSlots: common.slots.filter(slot => slot.kind === 'logical' && slot.failover).map(slot => slot.name),
  };
}

interface ReplicaRows {
  readonly startup: Row | undefined;
  readonly receive: Row | undefined;
  readonly replay: Row | undefined;
  readonly receiver: Row | undefined;
  readonly replayTimeline: number;
  readonly conninfo: string;
}

/**
 * Builds a replica's report. Its WAL end is correct only because the replay position is read after both the startup process's wait event and the received position:
 *
 * - If the startup process was waiting for WAL, it had already replayed everything, so the later replay position is the end.
 * - A timeline switch resets the received position to the start of a segment. The later replay position then covers what had been received before the switch.
 */
async function readReplica(
  dataDirectory: string,
  rows: ReplicaRows,
): Promise<ReplicaServer & { source: ReceiverSource | null }> {
  const receiveLsn = lsnOrNull(rows.receive?.['lsn']);
  const replayLsn = lsnOrNull(rows.replay?.['lsn']);
  const source = rows.receiver ? readSource(rows.receiver) : null;
  const end = computeWalEnd({
    receiveLsn,
    replayLsn,
    replayTimeline: rows.replayTimeline,
    receivedTimeline: source?.receivedTimeline ?? null,
    startupWaitsForWal: rows.startup?.['waits'] === 't',
    // If a walreceiver reports the timeline, skip listing the history files. The listing gets slower with every failover, which adds a file.
    newestTimeline: source?.receivedTimeline ?? (await listHistoryFiles(dataDirectory, rows.replayTimeline)).newest,
  });
  const timeline = end?.timeline ?? rows.replayTimeline;
  const history = await readTimelineHistory(dataDirectory, timeline);
  return {
    kind: 'replica',
    timeline,
    history,
    receiveLsn,
    replayLsn,
    walEnd: end && { ...end, history },
    receiver: rows.receiver ? readReceiver(rows.receiver) : null,
    source,
    replayPaused: rows.replay?.['paused'] === 't',
    ...readUpstream(rows.conninfo),
    replayedCommitAtMs: rows.replay?.['commit_ms'] == null ? null : Number(rows.replay['commit_ms']),
  };
}

function readUpstream(conninfo: string): Pick<ReplicaServer, 'followsAs' | 'followsAt'> {
  const { application_name: name = null, host = null, port = null } = parseConninfo(conninfo);
  return { followsAs: name, followsAt: host === null ? null : { host, port: Number(port ?? 5432) } };
}

function readReceiver(row: Row): WalReceiver {
  const age = row['age_ms'];
  return {
    applicationName: parseConninfo(row['conninfo'] ?? '')['application_name'] ?? '',
    streaming: row['status'] === 'streaming',
    lastMessageAgeMs: age == null ? Number.POSITIVE_INFINITY : Number(age),
  };
}

function readSource(row: Row): ReceiverSource {
  return {
    pid: Number(row['pid']),
    receivedTimeline: row['received_tli'] == null ? null : Number(row['received_tli']),
    receivedAt: row['received_at'] ?? null,
  };
}

function readSender(row: Row): ReplicationSender {
  return {
    applicationName: row['application_name'] ?? '',
    state: row['state'] ?? '',
    sentLsn: lsnOrNull(row['sent_lsn']),
    writeLsn: lsnOrNull(row['write_lsn']),
    flushLsn: lsnOrNull(row['flush_lsn']),
    replayLsn: lsnOrNull(row['replay_lsn']),
    syncPriority: Number(row['sync_priority']),
  };
}

function lsnOrNull(text: string | null | undefined): Lsn | null {
  return text == null ? null : parseLsn(text);
}
