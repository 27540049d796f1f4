// Creates, changes, drops and lists the replication slots of a running server.

import { once } from 'node:events';
import { formatLsn, type HandedOverSlot, type Lsn, parseLsn, type ReplicationSlot } from '@understudy/core/cluster';
import {
  type Connection,
  type CopyInConnection,
  type Endpoint,
  type QueryRow,
  queryOnce,
  withConnection,
} from '../client/connection.ts';
import { STAT_ACTIVITY_SQL } from '../client/stat-functions.ts';
import type { MemberPaths } from '../formats/layout.ts';
import { readFormerPrimarySlots } from '../formats/slot-files.ts';

/**
 * The function behind the pg_replication_slots view. Calling the function directly avoids the view's join with
 * pg_database.
 */
const SLOTS_FUNCTION = 'pg_catalog.pg_get_replication_slots()';

export function buildReplicationSlotsQuery(major: number): string {
  const failover = major >= 17 ? 'failover, synced' : 'false AS failover, false AS synced';
  return `SELECT slot_name, slot_type, active, temporary, restart_lsn, confirmed_flush_lsn, wal_status, xmin, catalog_xmin, ${failover}
    FROM ${SLOTS_FUNCTION} ORDER BY slot_name`;
}

export function parseSlotRows(rows: readonly QueryRow[]): readonly ReplicationSlot[] {
  const parse = <T>(text: string | null | undefined, convert: (text: string) => T): T | null =>
    text == null ? null : convert(text);
  return rows.map(row => ({
    name: row['slot_name'] ?? '',
    kind: row['slot_type'] === 'logical' ? 'logical' : 'physical',
    active: row['active'] === 't',
    temporary: row['temporary'] === 't',
    isLost: row['wal_status'] === 'lost',
    restartLsn: parse(row['restart_lsn'], parseLsn),
    confirmedLsn: parse(row['confirmed_flush_lsn'], parseLsn),
    xmin: parse(row['xmin'], Number),
    catalogXmin: parse(row['catalog_xmin'], Number),
    failover: row['failover'] === 't',
    synced: row['synced'] === 't',
  }));
}

const SLOT_NAME = /^[a-z0-9_]{1,63}$/;

function quoteSlotName(name: string): string {
  if (!SLOT_NAME.test(name)) throw new RangeError(`not a slot name: ${JSON.stringify(name)}`);
  return `'${name}'`;
}

/**
 * Creates a physical slot that reserves WAL immediately. Succeeds if the slot exists or is created concurrently, as
 * when a cloning replica and the primary's agent both create it. A slot that has lost its WAL is recreated.
 */
export async function ensureSlot(connection: Connection, name: string): Promise<void> {
  const slot = quoteSlotName(name);
  const existsSql = `SELECT FROM ${SLOTS_FUNCTION} WHERE slot_name = ${slot}`;
  try {
    await connection.query(
      `SELECT pg_catalog.pg_drop_replication_slot(slot_name) FROM ${SLOTS_FUNCTION} WHERE slot_name = ${slot} AND wal_status = 'lost' AND NOT active;
       SELECT pg_catalog.pg_create_physical_replication_slot(${slot}, true) WHERE NOT EXISTS (${existsSql})`,
    );
  } catch (error) {
    const [rows] = await connection.query(existsSql);
    if (rows?.length !== 1) throw error;
  }
}

/**
 * Advances an inactive physical slot, so that the slot does not retain WAL that the replica already has. Never moves a
 * slot backwards.
 */
export async function advanceSlot(connection: Connection, name: string, to: Lsn): Promise<void> {
  const slot = quoteSlotName(name);
  const lsn = `'${formatLsn(to)}'::pg_catalog.pg_lsn`;
  await connection.query(
    `SELECT pg_catalog.pg_replication_slot_advance(slot_name, ${lsn}) FROM ${SLOTS_FUNCTION} WHERE slot_name = ${slot} AND NOT active AND restart_lsn < ${lsn}`,
  );
}

/** Drops a slot, and returns true if it existed. Throws `query-failed` if it is active. */
export async function dropSlot(connection: Connection, name: string): Promise<boolean> {
  const [dropped] = await connection.query(
    `SELECT pg_catalog.pg_drop_replication_slot(slot_name) FROM ${SLOTS_FUNCTION} WHERE slot_name = ${quoteSlotName(name)}`,
  );
  return dropped?.length === 1;
}

/**
 * Drops those of `slots` that this server had as a primary, and whose `restartLsn` has not moved since. Returns their
 * names. Throws connection errors and `query-failed`.
 */
export async function dropLeftoverSlots(
  endpoint: Endpoint,
  paths: MemberPaths,
  slots: readonly Pick<HandedOverSlot, 'name' | 'restartLsn'>[],
  timeoutMs: number,
): Promise<readonly string[]> {
  const recorded = await readFormerPrimarySlots(paths);
  const names = slots.filter(slot => recorded.get(slot.name) === parseLsn(slot.restartLsn)).map(slot => slot.name);
  for (const name of names) await withConnection(endpoint, { timeoutMs }, connection => dropSlot(connection, name));
  return names;
}

/** Returns all slots in name order. Their number is limited by max_replication_slots. */
export async function listSlots(connection: Connection, major: number): Promise<readonly ReplicationSlot[]> {
  const [slots] = await connection.query(buildReplicationSlotsQuery(major));
  return parseSlotRows(slots ?? []);
}

/**
 * Clears the xmin of an inactive physical slot, and sets its catalog_xmin (null clears it). Throws `query-failed` if
 * the slot is active.
 *
 * PostgreSQL has no function for this, and a slot that was dropped and created again would no longer retain its WAL.
 * This function therefore streams from the slot and sends hot standby feedback, as a replica would:
 * https://www.postgresql.org/docs/current/protocol-replication.html. It confirms no WAL, so restart_lsn stays.
 */
export async function setSlotHorizon(connection: Connection, name: string, catalogXmin: number | null): Promise<void> {
  quoteSlotName(name);
  const [snapshot] = await connection.query(
    'SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) AS xid',
  );
  const nextXid = BigInt(snapshot?.[0]?.['xid'] ?? 0);
  const [system] = await connection.query('IDENTIFY_SYSTEM');
  const wire = connection.client.connection as Connection['client']['connection'] & CopyInConnection;
  const started = once(wire, 'replicationStart');
  const finished = connection.query(`START_REPLICATION SLOT "${name}" PHYSICAL ${system?.[0]?.['xlogpos']}`);
  await Promise.race([started, finished]);
  // Feedback cannot move a horizon backwards unless it is cleared first (PhysicalReplicationSlotNewXmin in
  // walsender.c).
  wire.sendCopyFromChunk(encodeHotStandbyFeedback(0n));
  if (catalogXmin !== null)
    wire.sendCopyFromChunk(encodeHotStandbyFeedback(nextXid + BigInt.asIntN(32, BigInt(catalogXmin) - nextXid)));
  wire.endCopyFrom();
  await finished;
}

/** Encodes a feedback message without a time or an xmin. `catalogXmin` includes the epoch; 0 means none. */
function encodeHotStandbyFeedback(catalogXmin: bigint): Buffer {
  const message = Buffer.alloc(25);
  message.write('h');
  message.writeUInt32BE(Number(BigInt.asUintN(32, catalogXmin)), 17);
  message.writeUInt32BE(Number(BigInt.asUintN(32, catalogXmin >> 32n)), 21);
  return message;
}

/**
 * Turns on the failover option of a logical slot (PostgreSQL 17 and later). Does nothing if the slot is active, because
 * the command would wait until the consumer disconnects.
 */
export async function enableSlotFailover(connection: Connection, name: string): Promise<void> {
  const [idle] = await connection.query(
    `SELECT FROM ${SLOTS_FUNCTION} WHERE slot_name = ${quoteSlotName(name)} AND NOT active`,
  );
  if (idle?.length === 1) await connection.query(`ALTER_REPLICATION_SLOT "${name}" (FAILOVER true)`);
}

/**
 * Advances logical slots on a primary, so that their consumers do not receive changes twice. `timeoutMs` applies to
 * each connection. Throws connection errors.
 */
export async function advanceLogicalSlots(
  endpoint: Endpoint,
  slots: readonly HandedOverSlot[],
  timeoutMs: number,
): Promise<void> {
  const sql = 'SELECT slot_name, database FROM pg_catalog.pg_replication_slots';
  const [rows = []] = await queryOnce(endpoint, { timeoutMs }, sql);
  await Promise.all(
    slots.map(async ({ name, confirmedLsn }) => {
      const database = rows.find(row => row['slot_name'] === name)?.['database'];
      if (database == null) return;
      const command = `SELECT pg_catalog.pg_replication_slot_advance(${quoteSlotName(name)}, '${confirmedLsn}')`;
      await queryOnce({ ...endpoint, database }, { timeoutMs }, command);
    }),
  );
}

/**
 * Ends the sessions that stream from logical slots. A shutdown would otherwise wait until each consumer has confirmed
 * all changes (WalSndDone in walsender.c). The consumers lose nothing, because their slots keep their positions.
 */
export async function disconnectLogicalConsumers(connection: Connection): Promise<void> {
  await connection.query(
    `SELECT pg_catalog.pg_terminate_backend(a.pid) FROM ${SLOTS_FUNCTION} s JOIN ${STAT_ACTIVITY_SQL} a ON a.pid = s.active_pid
     WHERE s.slot_type = 'logical' AND a.backend_type = 'walsender'`,
  );
}

/** Sends a signal to a replica's slot sync worker, if one is running. SIGHUP wakes it, and SIGTERM ends it. */
export async function signalSlotSyncWorker(connection: Connection, signal: 'SIGHUP' | 'SIGTERM'): Promise<void> {
  const [rows = []] = await connection.query(
    `SELECT pid FROM ${STAT_ACTIVITY_SQL} WHERE backend_type = 'slotsync worker'`,
  );
  for (const { pid } of rows) process.kill(Number(pid), signal);
}
