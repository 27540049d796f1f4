// Queries a running server for its role, timeline, WAL positions, walsenders or walreceiver, and slots. The agent
// builds the report that it sends to the other members from this observation.

import { STARTUP_PROCESS_SQL } from '@understudy/core/activity';
import {
  isPersistentLogicalSlot,
  type Lsn,
  PostgresError,
  type PrimaryServerReport,
  parseLsn,
  type ReplicaServerReport,
  type ReplicationSlot,
  type WalReceiver,
  type WalSender,
} from '@understudy/core/cluster';
import { isMaintainedOnEveryMember, isUsableSlotCopy } from '@understudy/core/failover';
import { ADMIN_APPLICATION_NAME, type Connection, type QueryRow } from '../client/connection.ts';
import { parseConninfo } from '../client/conninfo.ts';
import { queryPrepared } from '../client/prepared.ts';
import { STAT_REPLICATION_SQL } from '../client/stat-functions.ts';
import { findSettingsLowerThanOnPrimary } from '../config/recovery-settings.ts';
import { DURABILITY_COLUMNS_SQL, listUnsafeSettings } from '../config/settings-in-force.ts';
import { haveWalSendersLoadedStandbyNames } from '../config/synchronous-names.ts';
import { readTimelineHistory, summarizeHistoryFiles } from '../formats/timeline-files.ts';
import { computeWalEnd } from '../formats/wal-end.ts';
import { endsWithRecordFragment } from '../formats/wal-reader.ts';
import { parseStartupProcess, type StartupProcess } from './replay-wait.ts';
import { buildReplicationSlotsQuery, parseSlotRows } from './slots.ts';

/** The fields of an observation that primaries and replicas have in common. */
interface CommonObservation {
  /** The system identifier, in decimal. */
  readonly systemId: string;
  /**
   * The postmaster's start time, in milliseconds on the server's wall clock. A changed value shows that the server has
   * restarted.
   */
  readonly startedAtMs: number;
  /** server_version_num, e.g. 180004. */
  readonly serverVersion: number;
  /** The value of synchronous_standby_names that the postmaster has loaded. */
  readonly synchronousNames: string;
  /** The slots in synchronized_standby_slots. Absent before PostgreSQL 17. */
  readonly synchronizedStandbySlots?: readonly string[] | undefined;
  readonly slots: readonly ReplicationSlot[];
  /** See `listUnsafeSettings`. Absent if there are none. */
  readonly unsafeSettings?: readonly string[];
}

/** The state of a replica's walreceiver. */
interface WalReceiverDetails {
  readonly pid: number;
  readonly receivedTimeline: number | null;
  /** The time at which the walreceiver received its last message, as text formatted by the server. */
  readonly receivedAt: string | null;
}

interface ReplicaDetails extends ReplicaServerReport {
  /** Null if no walreceiver is running. */
  readonly source: WalReceiverDetails | null;
  readonly startup: StartupProcess | null;
}

/** The state of a running primary or replica at one moment. */
export type ServerObservation = CommonObservation & (PrimaryServerReport | ReplicaDetails);

const STANDBY_SETTINGS_SQL = `pg_catalog.current_setting('synchronous_standby_names') AS sync_names,
  pg_catalog.current_setting('synchronized_standby_slots', true) AS standby_slots, ${DURABILITY_COLUMNS_SQL}`;

/**
 * The order in which the following statements run matters; see `buildReplicaReport`. The statements call functions
 * instead of the usual views, because the views join pg_authid and pg_database and would block while either table is
 * locked, for example by VACUUM FULL.
 */
const IDENTITY_SQL = `SELECT pg_catalog.pg_is_in_recovery() AS in_recovery, (SELECT system_identifier FROM pg_catalog.pg_control_system()) AS system_id,
  (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) * 1000)::pg_catalog.int8 AS started_at_ms,
  pg_catalog.current_setting('server_version_num') AS version, pg_catalog.current_setting('primary_conninfo') AS conninfo, ${STANDBY_SETTINGS_SQL}`;
const RECEIVE_LSN_SQL = 'SELECT pg_catalog.pg_last_wal_receive_lsn() AS lsn';
const REPLAY_SQL = `SELECT pg_catalog.pg_last_wal_replay_lsn() AS lsn, CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_is_wal_replay_paused() END AS paused,
  (extract(epoch FROM pg_catalog.pg_last_xact_replay_timestamp()) * 1000)::pg_catalog.int8 AS commit_ms`;
const WAL_RECEIVER_SQL = `SELECT pid, status, last_msg_receipt_time::pg_catalog.text AS received_at, received_tli, conninfo,
  (extract(epoch FROM pg_catalog.clock_timestamp() - last_msg_receipt_time) * 1000)::pg_catalog.int8 AS age_ms FROM pg_catalog.pg_stat_wal_receiver`;
const WAL_SENDERS_SQL = `SELECT application_name, w.state, sent_lsn, write_lsn, flush_lsn, replay_lsn, sync_priority FROM ${STAT_REPLICATION_SQL}
  WHERE application_name <> '${ADMIN_APPLICATION_NAME}' ORDER BY application_name LIMIT 100`;
const WRITE_POSITION_SQL = `SELECT pg_catalog.pg_current_wal_insert_lsn() AS insert_lsn, pg_catalog.pg_current_wal_flush_lsn() AS flush_lsn,
  pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()) AS segment, ${STANDBY_SETTINGS_SQL} WHERE NOT pg_catalog.pg_is_in_recovery()`;

/**
 * The result of `IDENTITY_SQL` for each connection to a primary. A primary becomes a replica only by a restart, so such
 * a connection needs neither that statement again nor those about recovery. `WRITE_POSITION_SQL` renews the settings.
 */
const primaryIdentities = new WeakMap<Connection, QueryRow>();

/**
 * Observes a running server. Timeline histories are read from its data directory. Throws connection errors, and
 * `data-directory-corrupt` if a history file is missing.
 */
export async function observeServer(
  connection: Connection,
  dataDirectory: string,
  major: number,
): Promise<ServerObservation> {
  // If the server is promoted during the observation, the results mix both roles and are discarded. One retry is
  // enough, because a server cannot be promoted twice.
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
  const knownIdentity = primaryIdentities.get(connection);
  const results = await queryPrepared(
    connection,
    ...(knownIdentity ? [] : [IDENTITY_SQL, STARTUP_PROCESS_SQL, RECEIVE_LSN_SQL, REPLAY_SQL, WAL_RECEIVER_SQL]),
    WAL_SENDERS_SQL,
    WRITE_POSITION_SQL,
    buildReplicationSlotsQuery(major),
  );
  const [identity, startupWait, receivePosition, replayPosition, receiver] = results.slice(0, -3);
  const [senders = [], [writePosition] = [], slots = []] = results.slice(-3);
  const row = knownIdentity ?? identity?.[0];
  if (!row) throw new PostgresError('query-failed', 'the server answered without rows');
  const current = { ...row, ...writePosition };
  const unsafeSettings = await listUnsafeSettings(connection, current, dataDirectory);
  const common = {
    ...readCommonFields(current),
    slots: parseSlotRows(slots),
    ...(unsafeSettings.length > 0 && { unsafeSettings }),
  };
  if (row['in_recovery'] === 'f') {
    if (!writePosition) return null;
    primaryIdentities.set(connection, row);
    return { ...common, ...(await buildPrimaryReport(dataDirectory, writePosition, senders.map(readSender), common)) };
  }
  const [replayTimeline, stillReplica] = await readReplayTimeline(connection);
  if (!stillReplica) return null;
  const lacks =
    replayPosition?.[0]?.['paused'] === 't' ? await findSettingsLowerThanOnPrimary(connection, dataDirectory) : [];
  const replica = await buildReplicaReport(dataDirectory, {
    startupWait: startupWait?.[0],
    receivePosition: receivePosition?.[0],
    replayPosition: replayPosition?.[0],
    receiver: receiver?.[0],
    replayTimeline,
    serverVersion: common.serverVersion,
    conninfo: row['conninfo'] ?? '',
  });
  const syncedSlots = common.slots.filter(isUsableSlotCopy).map(slot => slot.name);
  return {
    ...common,
    ...replica,
    ...(lacks.length > 0 ? { lacks } : {}),
    ...(syncedSlots.length > 0 ? { syncedSlots } : {}),
  };
}

function readCommonFields(row: QueryRow): Omit<CommonObservation, 'slots'> {
  return {
    systemId: row['system_id'] ?? '',
    startedAtMs: Number(row['started_at_ms']),
    serverVersion: Number(row['version']),
    synchronousNames: row['sync_names'] ?? '',
    synchronizedStandbySlots: row['standby_slots']?.split(', ').filter(name => name !== ''),
  };
}

/**
 * Returns the timeline that a standby is replaying, and whether the server is still a standby. Only IDENTIFY_SYSTEM
 * reports the exact timeline; pg_control_checkpoint() lags by a restartpoint. Call this after reading the WAL
 * positions. A standby only moves forward, so those positions are then on the returned timeline or one of its
 * ancestors.
 */
async function readReplayTimeline(connection: Connection): Promise<readonly [timeline: number, inRecovery: boolean]> {
  const [system] = await connection.query('IDENTIFY_SYSTEM');
  const [recovery] = await connection.query('SELECT pg_catalog.pg_is_in_recovery() AS in_recovery');
  return [Number(system?.[0]?.['timeline']), recovery?.[0]?.['in_recovery'] === 't'];
}

async function buildPrimaryReport(
  dataDirectory: string,
  writePosition: QueryRow,
  senders: readonly WalSender[],
  common: Pick<CommonObservation, 'synchronousNames' | 'slots'>,
): Promise<PrimaryServerReport> {
  const timeline = Number.parseInt((writePosition['segment'] ?? '').slice(0, 8), 16);
  const logicalSlots = common.slots.filter(isPersistentLogicalSlot);
  const otherSlots = common.slots
    .filter(slot => slot.kind === 'physical' && !slot.temporary && slot.restartLsn !== null)
    .flatMap(({ name }) => (isMaintainedOnEveryMember(name) ? [] : name));
  return {
    kind: 'primary',
    timeline,
    history: await readTimelineHistory(dataDirectory, timeline),
    insertLsn: parseLsn(writePosition['insert_lsn'] ?? ''),
    flushLsn: parseLsn(writePosition['flush_lsn'] ?? ''),
    senders,
    synchronousNames: common.synchronousNames,
    synchronousNamesInForce: haveWalSendersLoadedStandbyNames(common.synchronousNames, senders),
    ...(logicalSlots.length > 0 ? { logicalSlots } : {}),
    ...(otherSlots.length > 0 ? { otherSlots } : {}),
  };
}

interface ReplicaRows {
  readonly startupWait: QueryRow | undefined;
  readonly receivePosition: QueryRow | undefined;
  readonly replayPosition: QueryRow | undefined;
  readonly receiver: QueryRow | undefined;
  readonly replayTimeline: number;
  readonly serverVersion: number;
  readonly conninfo: string;
}

/**
 * Builds a replica's report. The reported WAL end is correct only because the replay position is read last, after the
 * startup process's wait event and the received position:
 *
 * - If the startup process was waiting for WAL, it had already replayed everything. The replay position read afterwards
 *   is therefore the end of the WAL.
 * - A timeline switch resets the received position to the start of a segment. The replay position read afterwards still
 *   covers the WAL received before the switch.
 */
async function buildReplicaReport(dataDirectory: string, rows: ReplicaRows): Promise<ReplicaDetails> {
  const receiveLsn = lsnOrNull(rows.receivePosition?.['lsn']);
  const replayLsn = lsnOrNull(rows.replayPosition?.['lsn']);
  const source = rows.receiver ? readReceiverDetails(rows.receiver) : null;
  const startup = parseStartupProcess(rows.startupWait);
  const receiver = rows.receiver ? readReceiver(rows.receiver) : null;
  const { replayTimeline } = rows;
  // If a walreceiver reports the timeline, skip listing the history files. Every failover adds a file, so the listing
  // gets slower over time.
  const newestTimeline =
    source?.receivedTimeline ?? (await summarizeHistoryFiles(dataDirectory, replayTimeline)).newestTimeline;
  const standby = { replayTimeline, newestTimeline, serverVersion: rows.serverVersion };
  const endsWithFragment =
    !receiver?.streaming &&
    receiveLsn !== null &&
    replayLsn !== null &&
    (await endsWithRecordFragment(dataDirectory, { ...standby, receiveLsn, replayLsn }));
  const end =
    computeWalEnd({
      ...standby,
      receiveLsn,
      replayLsn,
      receivedTimeline: source?.receivedTimeline ?? null,
      startupWaitsForWal: startup?.waitsForWal ?? false,
    }) ?? (endsWithFragment ? { timeline: replayTimeline, lsn: replayLsn } : null);
  const timeline = end?.timeline ?? replayTimeline;
  const history = await readTimelineHistory(dataDirectory, timeline);
  return {
    kind: 'replica',
    timeline,
    history,
    receiveLsn,
    replayLsn,
    walEnd: end && { ...end, history },
    ...(endsWithFragment && { endsWithFragment }),
    receiver,
    source,
    startup,
    replayPaused: rows.replayPosition?.['paused'] === 't',
    ...readUpstream(rows.conninfo),
    replayedCommitAtMs: rows.replayPosition?.['commit_ms'] == null ? null : Number(rows.replayPosition['commit_ms']),
  };
}

function readUpstream(conninfo: string): Pick<ReplicaServerReport, 'followsAs' | 'followsAt'> {
  const { application_name: name = null, host = null, port = null } = parseConninfo(conninfo);
  return { followsAs: name, followsAt: host === null ? null : { host, port: Number(port ?? 5432) } };
}

function readReceiver(row: QueryRow): WalReceiver {
  const age = row['age_ms'];
  return {
    applicationName: parseConninfo(row['conninfo'] ?? '')['application_name'] ?? '',
    streaming: row['status'] === 'streaming',
    lastMessageAgeMs: age == null ? Number.POSITIVE_INFINITY : Number(age),
  };
}

function readReceiverDetails(row: QueryRow): WalReceiverDetails {
  return {
    pid: Number(row['pid']),
    receivedTimeline: row['received_tli'] == null ? null : Number(row['received_tli']),
    receivedAt: row['received_at'] ?? null,
  };
}

export function readSender(row: QueryRow): WalSender {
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
