// Creates, advances, drops and lists replication slots.

import { formatLsn, type Lsn, parseLsn } from '@understudy/core/cluster';
import type { Connection, QueryRow } from '../client/connection.ts';

/** A replication slot (pg_replication_slots). */
export interface ReplicationSlot {
  readonly name: string;
  readonly kind: 'physical' | 'logical';
  readonly active: boolean;
  readonly restartLsn: Lsn | null;
  /** `reserved`, `extended`, `unreserved` or `lost`. Null until the slot reserves WAL. */
  readonly walStatus: string | null;
  /** True for a logical slot that should survive a failover (PostgreSQL 17 and later). */
  readonly failover: boolean;
  /** True for a logical slot that was synchronized from the primary (PostgreSQL 17 and later). */
  readonly synced: boolean;
}

/**
 * The function behind the pg_replication_slots view. Calling the function directly avoids the view's join with
 * pg_database.
 */
const SLOTS_FUNCTION = 'pg_catalog.pg_get_replication_slots()';

export function buildReplicationSlotsQuery(major: number): string {
  const failover = major >= 17 ? 'failover, synced' : 'false AS failover, false AS synced';
  return `SELECT slot_name, slot_type, active, restart_lsn, wal_status, ${failover} FROM ${SLOTS_FUNCTION} WHERE NOT temporary ORDER BY slot_name LIMIT 200`;
}

export function parseSlotRows(rows: readonly QueryRow[]): readonly ReplicationSlot[] {
  return rows.map(row => ({
    name: row['slot_name'] ?? '',
    kind: row['slot_type'] === 'logical' ? 'logical' : 'physical',
    active: row['active'] === 't',
    restartLsn: row['restart_lsn'] == null ? null : parseLsn(row['restart_lsn']),
    walStatus: row['wal_status'] ?? null,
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

/** Drops a slot if it exists. Throws `query-failed` if it is active. */
export async function dropSlot(connection: Connection, name: string): Promise<void> {
  await connection.query(
    `SELECT pg_catalog.pg_drop_replication_slot(slot_name) FROM ${SLOTS_FUNCTION} WHERE slot_name = ${quoteSlotName(name)}`,
  );
}

/** Returns the first 200 slots in name order, leaving out temporary slots. */
export async function listSlots(connection: Connection, major: number): Promise<readonly ReplicationSlot[]> {
  const [slots] = await connection.query(buildReplicationSlotsQuery(major));
  return parseSlotRows(slots ?? []);
}
