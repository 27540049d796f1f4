// A standby cluster replicates from an external cluster, its "source". This file observes the source's servers,
// maintains a replication slot on them, and detects a clean shutdown of the source.

import {
  HOT_STANDBY_SETTINGS,
  type Lsn,
  PostgresError,
  parseLsn,
  type SourceConnectionSpec,
  type SourceServerAddress,
  type SourceServerFault,
  type SourceServerFaultCode,
  type SourceServerIdentity,
  type TimelineHistory,
} from '@understudy/core/cluster';
import type { ObservedSourceServer } from '@understudy/core/failover';
import { pollUntil, succeeds } from '@understudy/os';
import pg from 'pg';
import type { Connection, Endpoint } from '../client/connection.ts';
import { type Credentials, superuserLoginWithFallbacks } from '../client/credentials.ts';
import { memberTlsFiles, REPLICATION_ROLE } from '../config/settings.ts';
import type { ServerSpec } from '../config/spec.ts';
import { parseTimelineHistory } from '../formats/timeline-files.ts';
import { advanceSlot, dropSlot, ensureSlot } from './slots.ts';

/** Returns the endpoint of a source server, with the login that this cluster uses for streaming. */
export function sourceServerEndpoint(
  { credentials, settings }: ServerSpec,
  source: SourceConnectionSpec,
  { host, port }: SourceServerAddress,
): Endpoint {
  return {
    host,
    port,
    user: source.user ?? REPLICATION_ROLE,
    password: credentials.source ?? credentials.replication,
    tls: source.tls ?? memberTlsFiles(settings),
  };
}

/** Returns an endpoint that tries the superuser's logins first. The source has the same roles as this cluster. */
export function preferSuperuser(streaming: Endpoint, credentials: Credentials): Endpoint {
  const { fallbacks, ...login } = superuserLoginWithFallbacks(credentials);
  return { ...streaming, ...login, fallbacks: [...fallbacks, { user: streaming.user!, password: streaming.password }] };
}

/** The conditions that a source server must meet for this cluster to stream from it. */
export interface SourceServerRequirements {
  /** The system identifier in decimal, or null to accept any. */
  readonly systemId: string | null;
  readonly major: number;
  /**
   * This cluster's values of the settings that a hot standby needs at least as high as its primary, such as
   * max_connections. The source's values must not exceed them. Null skips this check.
   */
  readonly standbyLimits: Readonly<Record<string, number>> | null;
  readonly slotName: string;
}

export interface SourceServerObservation {
  readonly systemId: string;
  /** Changes whenever the server reads its configuration files. */
  readonly configLoadTime: string;
  readonly server: ObservedSourceServer;
}

const observeSql = (slot: string): string => `SELECT pg_catalog.pg_is_in_recovery() AS in_recovery,
    pg_catalog.current_setting('server_version_num') AS version, pg_catalog.pg_conf_load_time() AS loaded_at;
  SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN (${HOT_STANDBY_SETTINGS.map(name => `'${name}'`).join(', ')});
  SELECT restart_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name = '${slot}' AND wal_status IS DISTINCT FROM 'lost'`;

/**
 * Returns the role, timeline and WAL position of one source server. Throws {@link IncompatibleSourceError} if the
 * server does not meet `requirements`. Also throws connection errors.
 */
export async function observeSourceServer(
  connection: Connection,
  address: SourceServerAddress,
  requirements: SourceServerRequirements,
): Promise<SourceServerObservation> {
  const [identity] = await connection.query('IDENTIFY_SYSTEM');
  const row = identity?.[0];
  const systemId = row?.['systemid'] ?? '';
  const timeline = Number(row?.['timeline']);
  const [server, settings, slots] = await connection.query(observeSql(requirements.slotName));
  const major = Math.floor(Number(server?.[0]?.['version']) / 10_000);
  const role = server?.[0]?.['in_recovery'] === 'f' ? 'primary' : 'replica';
  const incompatible = (code: SourceServerFaultCode, why: string): Error =>
    new IncompatibleSourceError(code, why, { role, systemId, major });
  if (major !== requirements.major)
    throw incompatible(
      'other-version',
      `it is PostgreSQL ${major}, the programs here are PostgreSQL ${requirements.major}`,
    );
  if (requirements.systemId !== null && systemId !== requirements.systemId)
    throw incompatible(
      'other-cluster',
      `it belongs to another cluster (system identifier ${systemId}, ours is ${requirements.systemId})`,
    );
  const exceededLimit = (settings ?? []).find(
    ({ name, setting }) => Number(setting) > (requirements.standbyLimits?.[name ?? ''] ?? Number.POSITIVE_INFINITY),
  );
  if (exceededLimit)
    throw incompatible(
      'settings',
      `its ${exceededLimit['name']} is ${exceededLimit['setting']}; set at least that under \`postgres:\` here`,
    );
  const slotLsn = slots?.[0]?.['restart_lsn'];
  return {
    systemId,
    configLoadTime: server?.[0]?.['loaded_at'] ?? '',
    server: {
      host: address.host,
      port: address.port,
      role,
      timeline,
      lsn: parseLsn(row?.['xlogpos'] ?? ''),
      history: await fetchHistory(connection, timeline),
      slotLsn: slotLsn ? parseLsn(slotLsn) : null,
    },
  };
}

/** The result is not cached: after a new copy, the server can have another timeline of the same number. */
async function fetchHistory(connection: Connection, timeline: number): Promise<TimelineHistory> {
  if (timeline === 1) return [];
  const [rows] = await connection.query(`TIMELINE_HISTORY ${timeline}`);
  return parseTimelineHistory(rows?.[0]?.['content'] ?? '');
}

/** Thrown if a source server responds, but this cluster cannot stream from it. Retrying does not help. */
export class IncompatibleSourceError extends Error {
  override readonly name = 'UnfitSource';
  readonly code: SourceServerFaultCode;
  readonly identity: SourceServerIdentity;

  constructor(code: SourceServerFaultCode, message: string, identity: SourceServerIdentity) {
    super(message);
    this.code = code;
    this.identity = identity;
  }
}

/** Classifies an error from observing a source server, for the member report. */
export function toSourceServerFault({ host, port }: SourceServerAddress, error: unknown): SourceServerFault {
  const why = error instanceof Error ? error.message : String(error);
  if (error instanceof IncompatibleSourceError) return { host, port, code: error.code, why, identity: error.identity };
  // A server that has no free connection, or a certificate of another authority, runs too, and may take writes.
  const isLoginFailure =
    error instanceof PostgresError
      ? ['authentication-failed', 'query-failed'].includes(error.code)
      : (error as NodeJS.ErrnoException).syscall !== 'open' && /certificate|\bSSL\b/.test(why);
  if (isLoginFailure) return { host, port, code: 'login', why };
  // A connection that merely closes is no answer, because a load balancer without a server does that too.
  const hasAnswered = error instanceof PostgresError && error.cause instanceof pg.DatabaseError;
  return { host, port, code: 'unreachable', why, ...(hasAnswered && { hasAnswered }) };
}

/**
 * Creates the standby cluster's slot on a source server if the slot is missing. If the slot is inactive, advances it to
 * `flushedLsn`, the position up to which this cluster has flushed WAL.
 */
export async function maintainSlotOnSourceServer(
  connection: Connection,
  slot: string,
  flushedLsn: Lsn | null,
): Promise<void> {
  await ensureSlot(connection, slot);
  if (flushedLsn !== null) await advanceSlot(connection, slot, flushedLsn);
}

/** A walsender keeps its slot until it notices that the stream has ended. */
const SLOT_RELEASE_WAIT = { timeoutMs: 1500, intervalMs: 100 };

/** Drops the standby cluster's slot on a source server. Throws `query-failed` if it stays in use. */
export async function dropSlotOnSourceServer(connection: Connection, slot: string): Promise<void> {
  const tryDrop = async () => (await succeeds(dropSlot(connection, slot))) || null;
  if (!(await pollUntil(tryDrop, SLOT_RELEASE_WAIT))) await dropSlot(connection, slot);
}

/**
 * An upper bound on the size of a shutdown checkpoint record. The record is 120 bytes long, or 128 from PostgreSQL 19
 * on, so a second record cannot fit within this bound.
 */
const MAX_SHUTDOWN_RECORD_BYTES = 136n;
const WAL_PAGE_BYTES = 8192n;
const LONGEST_PAGE_HEADER_BYTES = 40n;

/**
 * True if a replica's WAL ends with the checkpoint of a clean shutdown. Returns null while the replica has not replayed
 * everything.
 *
 * CHECKPOINT forces a restartpoint, which makes pg_control point to the last replayed checkpoint. That checkpoint is a
 * shutdown checkpoint if its redo position equals its own position. An online checkpoint always has other records
 * between the two positions (given a wal_level above minimal).
 */
export async function walEndsWithShutdownCheckpoint(connection: Connection): Promise<boolean | null> {
  await connection.query('CHECKPOINT');
  const [rows] = await connection.query(
    `SELECT checkpoint_lsn, redo_lsn, pg_catalog.pg_last_wal_replay_lsn() AS replayed, pg_catalog.pg_last_wal_receive_lsn() AS received
       FROM pg_catalog.pg_control_checkpoint()`,
  );
  const row = rows?.[0];
  if (!row?.['checkpoint_lsn'] || !row['redo_lsn'] || !row['replayed']) return null;
  const [checkpoint, redo, replayed] = [
    parseLsn(row['checkpoint_lsn']),
    parseLsn(row['redo_lsn']),
    parseLsn(row['replayed']),
  ];
  if (row['received'] && parseLsn(row['received']) > replayed) return null;
  return redo === checkpoint && isShutdownCheckpointLastRecord(checkpoint, replayed);
}

/**
 * True if the WAL from `checkpoint` to `end` has room only for the shutdown checkpoint record, plus a page header if
 * the record crosses a page boundary.
 */
export function isShutdownCheckpointLastRecord(checkpoint: Lsn, end: Lsn): boolean {
  if (end <= checkpoint) return false;
  const crossesPage = checkpoint / WAL_PAGE_BYTES !== (end - 1n) / WAL_PAGE_BYTES;
  return end - checkpoint <= MAX_SHUTDOWN_RECORD_BYTES + (crossesPage ? LONGEST_PAGE_HEADER_BYTES : 0n);
}
